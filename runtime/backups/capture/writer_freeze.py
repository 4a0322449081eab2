"""Freezes the containers that write to some volumes during a backup, and verifies that they stayed frozen."""

import math
from collections.abc import Collection, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import trio

from runtime.backups.capture.rpcs import NO_FREEZER
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import EngineError
from runtime.volumes.freezer import find_freezer_files, freeze
from runtime.volumes.results import VolumeUnreachable

_POLL_S = 0.005


async def list_containers_writing_volumes(engine: Engine, engine_names: Collection[str]) -> list[ContainerState]:
    """Return the containers, including stopped ones, that mount any of the volumes writable. Raises VolumeError."""
    try:
        return [each for each in await engine.list({}) if not each.writes.isdisjoint(engine_names)]
    except EngineError as error:
        raise VolumeUnreachable(f"the container engine does not respond: {error}") from error


class WriterFreeze:
    """One freeze, through the cgroup freezer, of the containers that write to some volumes.

    Attributes:
        deadline_s: the trio time at which the containers thaw automatically; infinity if none is frozen.
        problem: why the volumes may have changed during the freeze; "" if there is no such reason so far.
    """

    def __init__(self, engine: Engine, engine_names: Collection[str], limit_s: float) -> None:
        self.deadline_s = math.inf
        self.problem = ""
        self._engine = engine
        self._engine_names = engine_names
        self._limit_s = limit_s
        self._stack = AsyncExitStack()
        self._switches: Sequence[Path] = ()
        self._starts: set[object] = set()

    async def begin(self) -> None:
        """Freeze the containers, and wait until the kernel has stopped all their processes. May set `problem`."""
        if not self._engine_names:
            return
        writers = await list_containers_writing_volumes(self._engine, self._engine_names)
        switches = await trio.to_thread.run_sync(find_freezer_files, writers, self._engine_names)
        self._starts = _collect_start_times(writers)
        if len(switches) < sum(each.status == "running" for each in writers):
            self.problem = NO_FREEZER
        elif switches:
            self._switches, self.deadline_s = switches, trio.current_time() + self._limit_s
            await self._stack.enter_async_context(freeze(switches, self._limit_s))
            with trio.move_on_at(self.deadline_s):
                while not all(map(_is_cgroup_frozen, switches)):  # noqa: ASYNC110 (cgroup v1 has no notification)
                    await trio.sleep(_POLL_S)

    async def end(self) -> None:
        """Thaw the containers, and set `problem` if the freeze did not hold."""
        if trio.current_time() >= self.deadline_s:
            self.problem = f"reading the changes took longer than the freeze limit of {self._limit_s:g} s"
        elif not all(map(_is_cgroup_frozen, self._switches)):
            self.problem = "a container did not stay frozen"
        await self.aclose()
        if (
            self._engine_names
            and _collect_start_times(await list_containers_writing_volumes(self._engine, self._engine_names))
            - self._starts
        ):
            self.problem = "a container started meanwhile"

    async def aclose(self) -> None:
        await self._stack.aclose()


def _collect_start_times(containers: Sequence[ContainerState]) -> set[object]:
    return {(each.engine_id, each.started_at_s) for each in containers}


def _is_cgroup_frozen(switch: Path) -> bool:
    try:
        if switch.name == "freezer.state":
            return switch.read_text().strip() == "FROZEN"
        return "frozen 1" in switch.with_name("cgroup.events").read_text()
    except OSError:
        return False  # The container has ended.

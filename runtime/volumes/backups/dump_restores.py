"""Loads stored dumps into the apps of this node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import IO, cast

import structlog
import trio
from msgspec import Struct

from runtime.engine.errors import EngineError
from runtime.supervision.containment import contain
from runtime.volumes.archive import ArchiveError
from runtime.volumes.backups.dump_format import check_dump, unpack_dump
from runtime.volumes.backups.dumps import DumpCommands, StderrTail
from runtime.volumes.backups.names import parse_name
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.provider import VolumeProvider
from runtime.volumes.results import ArchiveRefused, DumpFailed, VolumeContents, VolumeError, VolumeNotHere
from runtime.volumes.thread_streams import ThreadReader, in_turn

log = structlog.get_logger()


class RestoreDumpRequest(Struct, frozen=True, kw_only=True):
    """Load the dump `backup` of `schedule` in the app that mounts `volume`, and whose bare name is `app`."""

    schedule: str
    backup: str
    volume: str
    app: str


class DumpRestores:
    """Restores are tasks of `run`, so that a client whose connection breaks leaves no database half loaded."""

    def __init__(self, backups: VolumeBackups, commands: DumpCommands, provider: VolumeProvider) -> None:
        self._backups = backups
        self._commands = commands
        self._provider = provider
        self._send, self._receive = trio.open_memory_channel[Callable[[], Awaitable[None]]](0)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            async for work in self._receive:
                nursery.start_soon(work)

    async def restore(self, request: RestoreDumpRequest) -> VolumeContents:
        """Check the whole dump, then load it. Returns its size without compression. Raises VolumeError."""
        done = trio.Event()
        result: VolumeContents | VolumeError = DumpFailed("the node's daemon has stopped during the restore")

        async def work() -> None:
            nonlocal result
            try:
                result = await self._restore(request)
                log.info("dump_restored", schedule=request.schedule, backup=request.backup, app=request.app)
            except VolumeError as error:
                log.warning("dump_not_restored", schedule=request.schedule, backup=request.backup, reason=str(error))
                result = error
            except Exception as error:
                contain(f"backup schedule {request.schedule}", error)
                result = DumpFailed(f"unexpected error: {error!r}")
            finally:
                done.set()

        await self._send.send(work)
        await done.wait()
        if isinstance(result, VolumeError):
            raise result
        return result

    async def _restore(self, request: RestoreDumpRequest) -> VolumeContents:
        schedule, name, volume = request.schedule, request.backup, request.volume
        spec, parsed, stderr = self._backups.find_spec(schedule), parse_name(name), StderrTail()
        if parsed is None or spec.dump is None or parsed.dump != spec.dump.kind:
            raise DumpFailed(f"the commands of schedule {schedule!r} are not those that have made {name!r}")
        try:
            with self._commands.reserve(volume), trio.move_on_after(spec.timeout_s):
                async with self._backups.read(schedule, name) as pieces:
                    size_bytes = await trio.to_thread.run_sync(check_dump, cast(IO[bytes], ThreadReader(pieces)))
                async with self._backups.read(schedule, name) as pieces:
                    task = await self._commands.find_replica(volume, request.app)
                    self._commands.check(spec, task)
                    await self._begin_line(volume)
                    async with aclosing(in_turn(unpack_dump(cast(IO[bytes], ThreadReader(pieces))))) as output:
                        await self._commands.load(spec, task, output, size_bytes, stderr)
                return VolumeContents(size_bytes, 0)
        except ArchiveError as error:
            raise ArchiveRefused(f"{name} is damaged: {error}") from error
        except DumpFailed as error:
            raise DumpFailed(stderr.explain(f"{name} was not restored: {error}")) from error
        raise DumpFailed(stderr.explain(f"{name} was not restored within {spec.timeout}"))

    async def _begin_line(self, volume: str) -> None:
        """Give the data a new line, so that the last backup from before the restore never expires."""
        try:
            found = await self._provider.existing(volume)
        except EngineError as error:
            raise DumpFailed(f"the container engine has failed: {error}") from error
        if found is None:
            raise VolumeNotHere(f"volume {volume!r} has no data on node {self._provider.node_id}")
        await self._provider.renew(volume, found)

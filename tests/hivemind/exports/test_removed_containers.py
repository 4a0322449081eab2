"""Tests that a container's log is exported completely even if the container is removed while the target is slow."""

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from consensus.model.task import Task
from hivemind.exports.container_log import ContainerLogForwarder
from hivemind.exports.log_lines import LogChunk, LogOrigin
from hivemind.exports.log_position_store import LogPositionStore
from runtime.container_access import LogLine
from runtime.container_gateway.local_handlers import LocalContainerHandlers
from runtime.engine.base import ContainerState, LogFiles
from runtime.engine.process.logs import encode_log_record
from runtime.logs.removed_container import FormerContainer
from runtime.logs.retained_logs import RetainedLogs
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.tasks.test_transitions import container

LINES = [LogLine("stdout", 1e9 + number / 7, b"line %d" % number) for number in range(5)]


class Engine(FakeEngine):
    """Its log files are on this machine."""

    path = Path()

    def log_files(self, engine_id: str) -> LogFiles:
        return LogFiles([self.path], "records")


class Tasks:
    present: ContainerState | None = container("running")

    def container(self, task_id: str) -> ContainerState | None:
        return self.present

    def health(self, task_id: str) -> None:
        return None


class SlowDelivery:
    """Takes one part, and others only when `has_room` is set."""

    def __init__(self) -> None:
        self.has_room = trio.Event()
        self.full = trio.Event()
        self.began = trio.Event()
        self.lines: list[LogLine] = []

    async def room(self) -> None:
        self.full.set()
        await self.has_room.wait()

    async def give(self, part: LogChunk, taken: Callable[[], None]) -> None:
        if self.lines:
            await self.has_room.wait()
        self.lines += part.lines
        self.began.set()
        taken()


@pytest.mark.slow
async def test_remaining_lines_are_read_after_a_container_is_removed(tmp_path: Path) -> None:
    engine, tasks, courier, kept = Engine(), Tasks(), SlowDelivery(), RetainedLogs(tmp_path / "kept")
    engine.containers["c1"] = container("running")
    engine.path = tmp_path / "00000001.log"
    engine.path.write_bytes(b"".join(map(encode_log_record, LINES)))
    engine.log_lines = LINES[:1]
    node = LocalContainerHandlers(tasks, engine, list, kept)
    origin = LogOrigin(node="n1", container="web-1", id="web.1.aa")
    log = ContainerLogForwarder(origin, node, courier, LogPositionStore(tmp_path / "positions"), begin_s=0.0)  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(log.forward_until_end)
        await courier.began.wait()
        engine.write(LINES[1])
        with trio.fail_after(10):
            await courier.full.wait()
        task = Task(id="web.1.aa", app="web", slot=1, revision=1, generation=1, created_at_s=1.0, node_id="n1")
        await kept.retain_log(engine, "c1", FormerContainer(task=task, namespace="default"))
        engine.path.unlink()
        engine.containers.clear()
        tasks.present = None
        courier.has_room.set()
    assert courier.lines == LINES

"""Tests that container logs stay readable after the container is removed."""

import gzip
import os
import shutil
import time
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from consensus.model.task import DesiredState, Health, Task, TaskState
from runtime import labels
from runtime.container_access import ContainerGone, LogLine, LogSearch
from runtime.container_gateway.local_handlers import LocalContainerHandlers
from runtime.container_gateway.logs import LogRequest
from runtime.engine.base import LogFiles
from runtime.engine.docker.json_file_logs import json_files
from runtime.logs.removed_container import FormerContainer
from runtime.logs.retained_logs import MAX_AGE_S, MAX_BYTES, MAX_LOGS, RetainedLogs
from runtime.tasks.lifecycle_effects import Remove, StopContainer
from runtime.tasks.lifecycle_inputs import OperationSucceeded
from runtime.tasks.orphaned_container import identify_former_container
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.tasks.test_transitions import Bench, container


class NoTasks:
    """An agent without containers."""

    def container(self, task_id: str) -> None:
        return None

    def health(self, task_id: str) -> None:
        return None


@pytest.fixture
def engine() -> FakeEngine:
    engine = FakeEngine()
    engine.containers["c1"] = container("exited")
    engine.log_lines = [LogLine("stdout", 1.5, b"began"), LogLine("stderr", 2.25, b"no such \xff table")]
    return engine


async def test_a_log_is_read_after_its_container_is_gone(engine: FakeEngine, tmp_path: Path) -> None:
    kept = RetainedLogs(tmp_path / "kept")
    await kept.retain_log(engine, "c1", failed="web.1.aa")
    node = LocalContainerHandlers(NoTasks(), engine, list, kept)
    for request, expected in (
        (LogRequest(task_id="web.1.aa", follow=True), engine.log_lines),
        (LogRequest(task_id="web.1.aa", tail=1), engine.log_lines[1:]),
        (LogRequest(task_id="web.1.aa", until_s=2.0), engine.log_lines[:1]),
    ):
        async with node.logs(request) as lines:
            assert [line async for found in lines for line in found] == expected
    with pytest.raises(ContainerGone):
        async with node.logs(LogRequest(task_id="web.2.bb")):
            pass


@pytest.mark.slow
async def test_old_logs_are_deleted_by_number_and_age(engine: FakeEngine, tmp_path: Path) -> None:
    kept = RetainedLogs(tmp_path, now_s=lambda: 1_000_000.0)
    for number in range(MAX_LOGS):
        await kept.retain_log(engine, "c1", failed=f"web.{number}")
        os.utime(tmp_path / f"web.{number}", (1_000_000 - MAX_AGE_S + number,) * 2)
    kept = RetainedLogs(tmp_path, now_s=lambda: 1_000_000.0)
    await kept.retain_log(engine, "c1", failed="last")
    assert [kept.has_log(f"web.{number}") for number in (0, 1, 2, MAX_LOGS - 1)] == [False, True, True, True]
    later = RetainedLogs(tmp_path, now_s=lambda: 1_000_000.0 + MAX_AGE_S)
    await later.retain_log(engine, "c1", failed="later")
    assert [later.has_log(name) for name in (f"web.{MAX_LOGS - 1}", "last", "later")] == [False, True, True]
    (tmp_path / "stray").mkdir()
    much_later = RetainedLogs(tmp_path, now_s=lambda: time.time() + MAX_AGE_S + 60)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(much_later.run)
        while much_later.has_log("later") or much_later.has_log("stray"):
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()


async def test_the_end_of_a_long_log_is_kept(engine: FakeEngine, tmp_path: Path) -> None:
    engine.log_lines = [LogLine("stdout", number, b"x" * 1000) for number in range(2000)]
    kept = RetainedLogs(tmp_path)
    await kept.retain_log(engine, "c1", failed="web.1.aa")
    found = [line async for lines in kept.lines("web.1.aa", tail=None, since_s=None, until_s=None) for line in lines]
    assert found == engine.log_lines[-(MAX_BYTES // 1000) :]


class LocalFiles(FakeEngine):
    """An engine whose log files are on this machine, as Docker writes them."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        folder.mkdir()

    def log_files(self, engine_id: str) -> LogFiles:
        return LogFiles(json_files(self.folder), "json")


def make_former_container(container_id: str, app: str = "web", namespace: str = "default") -> FormerContainer:
    task = Task(id=container_id, app=app, slot=1, revision=1, generation=1, created_at_s=1.0, node_id="n1")
    return FormerContainer(task=task, namespace=namespace)


async def test_every_removed_container_leaves_its_log_if_the_log_files_are_local(tmp_path: Path) -> None:
    """Docker's rotated files are kept by links, and read when somebody asks for them."""
    engine = LocalFiles(tmp_path / "engine")
    rows = [
        b'{"log":"first\\n","stream":"stdout","time":"2026-01-02T15:04:05.5Z"}\n',
        b'{"log":"a long ","stream":"stderr","time":"2026-01-02T15:04:06Z"}\n',
        b'{"log":"line\\r\\n","stream":"stderr","time":"2026-01-02T15:04:06.000000001Z"}\n{"log":"dam',
    ]
    (engine.folder / "c1-json.log.2.gz").write_bytes(gzip.compress(rows[0]))
    (engine.folder / "c1-json.log.1").write_bytes(rows[1])
    (engine.folder / "c1-json.log").write_bytes(rows[2])
    kept = RetainedLogs(tmp_path / "kept")
    await kept.retain_log(engine, "c1", make_former_container("web.1.aa"))
    shutil.rmtree(engine.folder)
    for again in (kept, RetainedLogs(tmp_path / "kept")):
        found = [
            line async for lines in again.lines("web.1.aa", tail=None, since_s=None, until_s=None) for line in lines
        ]
        assert found == [
            LogLine("stdout", 1767366245.5, b"first"),
            LogLine("stderr", 1767366246.0, b"a long line"),
        ]
        assert [each.task.id for each in await again.former(namespace="default", app="web")] == ["web.1.aa"]
        assert [each.task.id for each in await again.former(container_id="web.1.aa")] == ["web.1.aa"]
        assert await again.former(namespace="other", app="web") == []


async def test_logs_of_failed_tasks_are_retained_longer_than_others(tmp_path: Path) -> None:
    engine = LocalFiles(tmp_path / "engine")
    (engine.folder / "c1-json.log").write_bytes(b"")
    kept = RetainedLogs(tmp_path / "kept")
    await kept.retain_log(engine, "c1", make_former_container("web.1.failed"), failed="web.1.failed")
    for number in range(MAX_LOGS):
        await kept.retain_log(engine, "c1", make_former_container(f"web.{number}.aa"))
    assert [kept.has_log(name) for name in ("web.1.failed", "web.0.aa", "web.1.aa")] == [True, False, True]


async def test_a_search_counts_only_lines_with_the_text(engine: FakeEngine, tmp_path: Path) -> None:
    engine.log_lines = [LogLine("stdout", number, b"GET /%d" % (number % 3)) for number in range(9)]
    kept = RetainedLogs(tmp_path)
    await kept.retain_log(engine, "c1", failed="web.1.aa")
    node = LocalContainerHandlers(NoTasks(), engine, list, kept)
    for tail, search, expected in (
        (None, LogSearch("T /1"), [1, 4, 7]),
        (2, LogSearch("T /1"), [4, 7]),
        (0, LogSearch("T /1"), []),
        (2, LogSearch("get /2", ignore_case=True), [5, 8]),
        (None, LogSearch("get /2"), []),
        (None, LogSearch("GÉT", ignore_case=True), []),
    ):
        async with node.logs(LogRequest(task_id="web.1.aa", tail=tail, search=search)) as lines:
            assert [line.timestamp_s async for found in lines for line in found] == expected


async def test_a_missing_log_does_not_delay_the_removal(engine: FakeEngine, tmp_path: Path) -> None:
    engine.down = True
    kept = RetainedLogs(tmp_path)
    await kept.retain_log(engine, "c1", failed="web.1.aa")
    assert not kept.has_log("web.1.aa")


@pytest.mark.parametrize(
    ("change", "failed"),
    [({}, ""), ({"health": Health.UNHEALTHY}, "web.1.aa"), ({"health": Health.STARTING}, "web.1.aa")],
)
def test_only_tasks_that_failed_or_did_not_serve_leave_a_log(change: dict[str, Health], failed: str) -> None:
    bench = Bench()
    bench.running()
    bench.task = replace(bench.task, desired_state=DesiredState.REMOVED, status=replace(bench.status, **change))
    bench.assign()
    bench.give(OperationSucceeded(bench.only(StopContainer).number))
    removal = bench.only(Remove)
    assert removal.failed == failed
    assert removal.former is not None
    assert (removal.former.task.id, removal.former.namespace) == ("web.1.aa", "default")
    assert bench.status.state is TaskState.STOPPED


async def test_containers_of_forgotten_tasks_belong_to_the_app_that_their_label_names(tmp_path: Path) -> None:
    """A machine was away while its replicas were replaced, and its daemon has never seen their tasks."""
    engine = LocalFiles(tmp_path / "engine")
    (engine.folder / "c1-json.log").write_bytes(b"")
    unknown = replace(container("exited"), labels={labels.APP: "web", labels.NODE: "n1"})
    kept = RetainedLogs(tmp_path / "kept", namespace_of=lambda task: {"web": "shop"}.get(task.app))
    for app in ("web", "gone"):
        found = identify_former_container(f"{app}.2.aa", replace(unknown, labels={**unknown.labels, labels.APP: app}))
        await kept.retain_log(engine, "c1", found)
    (web,) = await kept.former(namespace="shop", app="web")
    assert (web.task.id, web.task.slot, web.task.node_id) == ("web.2.aa", 2, "n1")
    assert not kept.has_log("gone.2.aa")
    assert identify_former_container("strange", unknown) is None

"""Tests log export end to end, against a real HTTP server."""

import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from consensus import commands as c
from consensus.model.task import TaskState, TaskStatus
from hivemind.exports.audit_export import AuditExport
from hivemind.exports.log_export import LogExport
from hivemind.observability.logging_setup import MAX_BUFFERED_LINES, DaemonLogBuffer
from runtime.container_access import LogLine
from tests.consensus.making import Feed, running, spec
from tests.hivemind.exports.fake_logs import FakeLogs
from tests.hivemind.exports.target import FakeElasticsearch, elasticsearch
from tests.support.waiting import wait_until_async

SECRETS = {"es": b"elastic:pass"}


@pytest.fixture
def feed() -> Feed:
    """A cluster with a running container of the app `web` on the node n1."""
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec()))
    return feed


@pytest.fixture
async def target() -> AsyncIterator[FakeElasticsearch]:
    async with elasticsearch() as target:
        yield target


def _start_container(feed: Feed) -> str:
    """Places the container, and returns its id."""
    (task,) = feed.tasks()
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
    feed.report(running(), task.id)
    return task.id


async def _never_lead(work: object) -> None:
    await trio.sleep_forever()


def _make_log_export(feed: Feed, logs: FakeLogs, own: DaemonLogBuffer, folder: Path) -> LogExport:
    return LogExport(
        "n1",
        feed.fsm,
        logs,  # type: ignore[arg-type]
        own,
        AuditExport(feed.fsm, None, _never_lead),
        login=lambda name: SECRETS[name],
        folder=folder,
        rng=random.Random(1),
        now_s=lambda: 5e9,
    )


async def _wait_for_messages(target: FakeElasticsearch, *messages: str) -> None:
    async def there() -> bool:
        return set(messages) <= set(target.messages)

    await wait_until_async(there, 30, f"{messages} among {target.messages}")


@pytest.mark.slow
async def test_lines_of_containers_and_of_the_daemon_arrive_once(
    feed: Feed, target: FakeElasticsearch, tmp_path: Path
) -> None:
    logs, own = FakeLogs(), DaemonLogBuffer()
    export = _make_log_export(feed, logs, own, tmp_path)
    task = _start_container(feed)
    logs.write(task, LogLine("stdout", 10.0, b"before the export"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(export.run)
        assert export.status().state == "off"
        feed.accepted(c.ChangeSettings({"logging.endpoint": target.url, "logging.secret": "es"}))
        logs.write(task, LogLine("stdout", 1e9, b"one"), LogLine("stderr", 1e9, b"two"))
        await _wait_for_messages(target, "one", "two")
        assert target.authorization == "Basic ZWxhc3RpYzpwYXNz"
        assert "before the export" not in target.messages

        event = {"event": "node_lost", "node": "n2", "timestamp": "now", "level": "warning"}
        assert own(None, "warning", event) == event
        own(None, "debug", {"event": "detail", "level": "debug"})
        await _wait_for_messages(target, '{"event": "node_lost", "node": "n2", "level": "warning"}')

        # The container ends, and runs again.
        logs.end(task)
        feed.report(TaskStatus(state=TaskState.FAILED, engine_id="e", exit_code=1), task)
        logs.start(task)
        logs.write(task, LogLine("stdout", 1e9 + 1, b"three"))
        feed.report(running(restart_count=1), task)
        await _wait_for_messages(target, "three")
        assert export.status().state == "working"
        assert await export.send_test_item() == ""
        await _wait_for_messages(target, "This is a test of Hivemind's log export.")
        nursery.cancel_scope.cancel()

    # After a restart of the daemon, it goes on where it was.
    logs.write(task, LogLine("stdout", 1e9 + 2, b"four"))
    again = _make_log_export(feed, logs, own, tmp_path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(again.run)
        await _wait_for_messages(target, "four")
        feed.accepted(c.ChangeSettings({"logging.endpoint": None}))

        async def forgotten() -> bool:
            return not await trio.Path(tmp_path / "log-positions.json").exists()

        await wait_until_async(forgotten, 10)
        assert again.status().state == "off"
        nursery.cancel_scope.cancel()
    assert target.doubled == []
    assert logs.readers == 0


@pytest.mark.slow
async def test_the_status_shows_why_a_target_accepts_nothing(
    feed: Feed, target: FakeElasticsearch, tmp_path: Path
) -> None:
    logs = FakeLogs()
    export = _make_log_export(feed, logs, DaemonLogBuffer(), tmp_path)
    task = _start_container(feed)
    target.answer = (401, b"missing authentication credentials\n")
    feed.accepted(c.ChangeSettings({"logging.endpoint": target.url, "logging.secret": "gone"}))
    logs.write(task, LogLine("stdout", 1e9, b"one"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(export.run)

        async def fails() -> bool:
            return export.status().state == "failing"

        await wait_until_async(fails, 10)
        assert "gone" in export.status().message
        feed.accepted(c.ChangeSettings({"logging.secret": ""}))
        assert await export.send_test_item() == f"{target.url} responded with 401: missing authentication credentials"
        target.answer = None
        await _wait_for_messages(target, "one")
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize(
    "endpoint", ["syslog://host:5l4", "syslog+tcp://[x", "http://[", "http://127.0.0.1:" + "9" * 30]
)
async def test_a_stored_endpoint_with_an_invalid_url_fails_until_it_is_corrected(
    feed: Feed, target: FakeElasticsearch, tmp_path: Path, endpoint: str
) -> None:
    logs = FakeLogs()
    export = _make_log_export(feed, logs, DaemonLogBuffer(), tmp_path)
    task = _start_container(feed)
    feed.accepted(c.ChangeSettings({"logging.endpoint": endpoint}))
    logs.write(task, LogLine("stdout", 1e9, b"one"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(export.run)

        async def fails() -> bool:
            return export.status().state == "failing"

        await wait_until_async(fails, 10)
        assert f"{endpoint} is not a valid URL" in export.status().message
        feed.accepted(c.ChangeSettings({"logging.endpoint": target.url}))
        await _wait_for_messages(target, "one")
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_an_export_can_be_stopped_before_it_has_started(
    feed: Feed, target: FakeElasticsearch, tmp_path: Path
) -> None:
    export = _make_log_export(feed, FakeLogs(), DaemonLogBuffer(), tmp_path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(export.run)
        for _ in range(10):
            for endpoint in (target.url, None):
                feed.accepted(c.ChangeSettings({"logging.endpoint": endpoint}))
                await trio.sleep(0.02)
        nursery.cancel_scope.cancel()


def test_daemon_lines_that_overflow_the_buffer_are_counted() -> None:
    own = DaemonLogBuffer()
    own.open("info")
    for number in range(MAX_BUFFERED_LINES + 3):
        own(None, "info", {"event": str(number)})
    lines = [line.text for _, line in own.drain_lines()]
    assert (len(lines), lines[1]) == (MAX_BUFFERED_LINES + 1, b'{"event": "3"}')
    assert b"3 lines are missing" in lines[0]
    assert own.drain_lines() == []


async def test_a_tenant_is_named_only_if_it_is_set(feed: Feed, target: FakeElasticsearch, tmp_path: Path) -> None:
    export = _make_log_export(feed, FakeLogs(), DaemonLogBuffer(), tmp_path)
    for tenant_id in (None, "team-a"):
        feed.accepted(c.ChangeSettings({"logging.endpoint": target.url, "logging.tenant_id": tenant_id}))
        assert (await export.send_test_item(), target.tenant_id) == ("", tenant_id)

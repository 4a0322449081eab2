"""Tests the merged log of an app's replicas."""

import json
from typing import Any

import trio
import trio.testing
from msgspec.structs import replace

from api.containers.app_logs import LogQuery, make_app_log_source, merge_logs
from consensus import commands
from runtime.container_access import ContainerGone, LogLine, LogSearch
from runtime.logs.removed_container import FormerContainer

ALL = LogQuery(tail=None, since_s=None, until_s=None, follow=False)


async def test_each_line_names_its_replica(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=2)
    world.containers.lines = [LogLine("stdout", 1.0, b"one"), LogLine("stdout", 2.0, b"two")]
    data = await admin.get("/apps/web/logs?tail=2")
    assert sorted(data["logs"].splitlines()) == ["web-1 | one", "web-1 | two", "web-2 | one", "web-2 | two"]
    assert [line.rpartition(" ")[2] for line in data["logs"].splitlines()] == ["one", "one", "two", "two"]
    assert world.containers.asked["tail"] == 2
    assert (await admin.send("GET", "/apps/none/logs"))[0] == 404


async def test_a_log_of_only_unreachable_replicas_is_an_error(admin: Any, world: Any, unreachable: Any) -> None:
    await world.deploy("web", replicas=1)
    world.containers.fault = unreachable("node-1 is away")
    status, error = await admin.send("GET", "/apps/web/logs")
    assert (status, error["message"]) == (503, "no container's log can be read: node-1 is away")


async def test_a_container_that_is_gone_is_reported_unless_it_is_being_removed(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=2)
    world.containers.fault = ContainerGone("it is gone")
    await world.propose(commands.ScaleApp("web", 1))
    (kept,) = (task for task in world.fsm.state.tasks.values() if task.wanted)
    assert len(world.fsm.state.tasks) == 2
    data = await admin.get("/apps/web/logs?tail=1")
    assert data["logs"] == f"{kept.name} | cannot read the log of this container: it is gone\n"
    assert data["missing"] == [{"container_id": kept.id, "node_id": "node-1", "message": "it is gone"}]


async def test_following_includes_replicas_created_later(world: Any) -> None:
    """A rolling update replaces all replicas while a client follows the log."""
    await world.deploy("web", replicas=1)
    world.containers.lines = [LogLine("stdout", 1.0, b"up")]
    query = LogQuery(tail=0, since_s=None, until_s=None, follow=True)
    seen: list[str] = []
    with trio.fail_after(5):
        async with merge_logs(world.fsm, world.containers, make_app_log_source("web"), query, now_s=0.0) as lines:
            seen.append((await anext(lines))[0].source)
            outcome = await world.propose(commands.ScaleApp("web", 2))
            await world.run(outcome.created)
            seen.append((await anext(lines))[0].source)
    assert seen == ["web-1", "web-2"]
    assert world.containers.read == ["web-1", "web-2"]


async def test_following_continues_when_a_container_restarts(world: Any) -> None:
    """A container's log stream ends whenever the container is not running: before its start, and after its exit."""
    await world.deploy("web", replicas=1)
    world.containers.lines = [LogLine("stdout", 1.0, b"first")]
    world.containers.live_send.close()
    query = LogQuery(tail=None, since_s=None, until_s=None, follow=True)
    with trio.fail_after(5):
        async with merge_logs(world.fsm, world.containers, make_app_log_source("web"), query, now_s=0.0) as lines:
            assert [line.text for line in await anext(lines)] == [b"first"]
            world.containers.lines += [LogLine("stdout", 2.0, b"second"), LogLine("stdout", 2.0, b"same timestamp")]
            (task,) = world.fsm.state.tasks.values()
            report = commands.TaskReport(task.id, replace(task.status, restart_count=1))
            await world.propose(commands.ReportTasks("node-1", [report]))
            assert [line.text for line in await anext(lines)] == [b"second", b"same timestamp"]


async def test_following_reports_no_error_for_a_replica_that_is_removed(world: Any) -> None:
    """During an update, a replica's last status change may come after its log has been deleted."""
    await world.deploy("web", replicas=1)
    world.containers.lines = [LogLine("stdout", 1.0, b"only line")]
    world.containers.live_send.close()
    query = LogQuery(tail=None, since_s=None, until_s=None, follow=True)
    with trio.fail_after(5):
        async with merge_logs(world.fsm, world.containers, make_app_log_source("web"), query, now_s=0.0) as lines:
            assert [line.text for line in await anext(lines)] == [b"only line"]
            world.containers.fault = ContainerGone("it is gone")
            (task,) = world.fsm.state.tasks.values()
            report = commands.TaskReport(task.id, replace(task.status, restart_count=1))
            await world.propose(commands.ReportTasks("node-1", [report]))
            await trio.testing.wait_all_tasks_blocked()
            await world.propose(commands.DeleteApp("web"))
            assert [line.text async for batch in lines for line in batch] == []


async def test_following_ends_when_the_app_is_deleted(world: Any) -> None:
    await world.deploy("web", replicas=2)
    query = LogQuery(tail=None, since_s=None, until_s=None, follow=True)
    async with trio.open_nursery() as nursery:
        ended = trio.Event()

        async def read() -> None:
            async with merge_logs(world.fsm, world.containers, make_app_log_source("web"), query, now_s=0.0) as lines:
                async for _ in lines:
                    pass
            ended.set()

        nursery.start_soon(read)
        await world.containers.opened.wait()
        world.containers.live_send.close()
        await world.propose(commands.DeleteApp("web"))
        with trio.fail_after(5):
            await ended.wait()


async def test_logs_are_streamed_as_server_sent_events(world: Any) -> None:
    await world.deploy("web", replicas=1)
    client, headers = world.app.test_client(), await world.login()
    headers["Accept"] = "text/event-stream"
    with trio.fail_after(5):
        async with client.request("/api/apps/web/logs?follow=true", headers=headers) as connection:
            await connection.send_complete()
            chunk = await connection.receive()
            world.containers.live_send.close()
            await world.propose(commands.DeleteApp("web"))
            await connection.as_response()
    assert json.loads(chunk.decode().splitlines()[1].removeprefix("data: "))["container"] == "web-1"


async def test_removed_replicas_are_read_when_asked_for(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=1)
    (task,) = world.fsm.state.tasks.values()
    gone = replace(task, id="web.1.0000000000")
    world.containers.removed["node-1"] = [FormerContainer(task=gone, namespace="default")]
    world.containers.lines = [LogLine("stdout", 1.0, b"up")]
    assert (await admin.get("/apps/web/logs"))["logs"] == "web-1 | up\n"
    lines = (await admin.get("/apps/web/logs?previous=true"))["logs"].splitlines()
    assert sorted(lines) == ["web-1 | up", "web.1.0000000000 | up"]
    assert (await admin.get("/containers/web.1.0000000000/logs"))["logs"] == "up\n"
    await world.propose(commands.DeleteApp("web"))
    assert (await admin.send("GET", "/apps/web/logs"))[0] == 404
    assert "web.1.0000000000 | up" in (await admin.get("/apps/web/logs?previous=true"))["logs"]
    assert (await admin.send("GET", "/apps/none/logs?previous=true"))[0] == 404
    # The node has not forgotten the container yet, which still stops.
    world.containers.removed.clear()
    assert "web-1 | up" in (await admin.get("/apps/web/logs?previous=true"))["logs"]


async def test_log_search_runs_on_the_nodes(admin: Any, world: Any) -> None:
    await world.deploy("web", replicas=1)
    await admin.get("/apps/web/logs?grep=a%2Bb&ignore_case=true")
    assert world.containers.asked["search"] == LogSearch("a+b", ignore_case=True)
    for query in ("grep=", "grep=a%0Ab", f"grep={'x' * 1001}", "ignore_case=true"):
        status, body = await admin.send("GET", f"/apps/web/logs?{query}")
        assert status == 400
        assert "'grep'" in json.dumps(body)


async def test_logs_include_a_replica_that_is_removed_during_the_request(admin: Any, world: Any) -> None:
    """Their node has no kept log yet when it is asked, and the replica has no task any more afterwards."""
    await world.deploy("web", replicas=1)
    (task,) = world.fsm.state.tasks.values()
    await world.propose(commands.DeleteApp("web"))
    world.containers.lines = [LogLine("stdout", 1.0, b"bye")]
    usual = world.containers.former

    async def former(node_id: str, **asked: Any) -> list[FormerContainer]:
        found: list[FormerContainer] = await usual(node_id, **asked)
        if task.id in world.fsm.state.tasks:
            world.containers.removed[task.node_id] = [FormerContainer(task=task, namespace="default")]
            await world.propose(commands.ReportTasks(task.node_id, removed=[task.id]))
        return found

    world.containers.former = former
    assert (await admin.get("/apps/web/logs?previous=true"))["logs"] == f"{task.id} | bye\n"

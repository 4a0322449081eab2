"""Tests the container routes: lists, logs, statistics and health."""

import json
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from api.containers.log_stream import EVENTS, FRAMES, LogFormat, LogStreamBody
from api.http.shutdown_signal import ShutdownSignal
from consensus.commands import AdvanceDeployment, CreateDeployment, RaiseFeatureLevel
from consensus.log.feature_levels import LEVEL
from consensus.model.deployment import Change, DeploymentAction, FailedReplica
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.container_access import LogLine


async def test_list_and_detail_have_the_fields_of_the_api_reference(admin: Any, world: Any) -> None:
    (task_id,) = await world.deploy(
        replicas=1,
        env={"A": "1"},
        volumes=[{"name": "data", "mount_path": "/data"}],
        ports=[{"container_port": 80, "host_port": 8080}],
        resources={"cpu": 0.5, "memory": "256M"},
    )
    port = {"container_port": 80, "host_port": 8080, "protocol": "tcp", "node_port": None}
    (item,) = (await admin.get("/containers"))["containers"]
    expected = {
        "id": task_id,
        "name": "web-1",
        "image": "nginx:latest",
        "status": "running",
        "node_id": "node-1",
        "created_at": "2025-06-15T15:06:40Z",
        "ip_address": "10.244.1.2",
        "ports": [port],
        "app": "web",
        "engine_id": f"engine-{task_id}",
        "restart_count": 0,
    }
    assert {name: item[name] for name in expected} == expected
    detail = await admin.get(f"/containers/{task_id}")
    assert {name: detail[name] for name in expected} == expected
    assert detail["environment"] == {"A": "1"}
    assert detail["volumes"] == [{"name": "data", "mount_path": "/data", "read_only": False}]
    assert detail["resources"] == {"cpu": 0.5, "memory": "256M", "cpu_limit": None, "memory_limit": None}
    assert detail["health"] == {"status": "healthy", "last_check": "2025-06-15T15:06:40Z"}


async def test_the_documented_container_filters_work(admin: Any, world: Any) -> None:
    web = await world.deploy("web")
    db = await world.deploy("db", replicas=1, running=False)
    for query, expected in (
        ("status=running", web),
        ("status=pending", db),
        ("node=node-1", web),
        ("app=db", db),
        ("app=db&status=running", []),
        ("health=healthy", web),
        ("limit=1", db),
        ("limit=1&offset=1", web[:1]),
        ("sort=name&order=desc", [*web[::-1], *db]),
    ):
        data = await admin.get(f"/containers?{query}")
        assert [c["id"] for c in data["containers"]] == expected, query
    assert (await admin.get("/containers?limit=2"))["total"] == 3
    picked = (await admin.get("/containers?app=db&fields=id,name,status"))["containers"]
    assert picked == [{"id": db[0], "name": "db-1", "status": "pending"}]


async def test_a_container_of_a_deleted_app_is_stopping(admin: Any, world: Any) -> None:
    await world.deploy(replicas=1)
    await admin.send("DELETE", "/apps/web")
    assert [c["status"] for c in (await admin.get("/containers"))["containers"]] == ["stopping"]


async def test_log_parameters_select_the_returned_lines(admin: Any, world: Any) -> None:
    (task_id,) = await world.deploy(replicas=1)
    path = f"/containers/{task_id}/logs"
    assert (await admin.get(path))["logs"] == "line 0\nline 1\nline 2\nline 3\nline 4\n"
    await admin.get(f"{path}?tail=10&since=2025-06-15T15:06:40Z&until=1750000005.5")
    assert world.containers.asked == {
        "tail": 10,
        "since_s": 1_750_000_000.0,
        "until_s": 1_750_000_005.5,
        "follow": False,
        "search": None,
        "container": "",
    }
    await admin.get(f"{path}?since=2025-06-15T17:06:40%2B02:00")
    assert world.containers.asked["since_s"] == 1_750_000_000.0
    for query in ("tail=-1", "tail=x", "since=yesterday", "until=nan", "follow=perhaps", "since=9&until=8", "lines=1"):
        status, error = await admin.send("GET", f"{path}?{query}")
        assert (status, query.split("=")[0] in error["message"] or "until" in error["message"]) == (400, True), query


async def test_logs_that_are_too_large_keep_the_newest_lines(admin: Any, world: Any) -> None:
    (task_id,) = await world.deploy(replicas=1)
    world.containers.lines = [LogLine("stdout", 0.0, b"%d " % i + b"x" * 1_000_000) for i in range(10)]
    data = await admin.get(f"/containers/{task_id}/logs")
    assert data["truncated"] is True
    assert data["logs"].startswith("2 ")
    assert data["logs"].count("\n") == 8


async def test_logs_of_a_replica_removed_by_a_failed_deployment_are_still_readable(world: Any, admin: Any) -> None:
    """The node keeps the log of a failed replica."""
    await world.deploy("web", replicas=1)
    await world.propose(RaiseFeatureLevel(LEVEL))
    made = await world.propose(CreateDeployment("web", Change(image="bad"), execute=True))
    version = world.fsm.state.deployments[made.deployment_id].version
    failed = FailedReplica(container_id="web.1.gone", node_id="node-1", message="exited", last_lines=["no", "table"])
    await world.propose(
        AdvanceDeployment(made.deployment_id, version, DeploymentAction.FAIL, "1 of 1 fail", failed_replicas=(failed,))
    )
    for path in (f"/deployments/{made.deployment_id}", f"/deployments/{made.deployment_id}/status"):
        assert (await admin.get(path))["failed_replicas"] == [
            {"container_id": "web.1.gone", "node_id": "node-1", "message": "exited", "logs": "no\ntable\n"}
        ]
    assert "line 4" in (await admin.get("/containers/web.1.gone/logs"))["logs"]
    assert (await admin.send("GET", "/containers/web.1.other/logs"))[0] == 404


_FRAMES = "application/vnd.docker.multiplexed-stream"


async def test_logs_in_the_multiplexed_format_separate_stdout_and_stderr(admin: Any, world: Any) -> None:
    (task_id,) = await world.deploy(replicas=1)
    world.containers.lines = [
        LogLine(stream, 0.0, text) for stream, text in (("stdout", b"one"), ("stdout", b"two"), ("stderr", b"three"))
    ]
    client = world.app.test_client()
    response = await client.get(f"/api/containers/{task_id}/logs", headers={**admin.headers, "Accept": _FRAMES})
    assert response.headers["Content-Type"] == _FRAMES
    assert await response.get_data() == b"\1\0\0\0\0\0\0\x08one\ntwo\n\2\0\0\0\0\0\0\x06three\n"
    world.containers.lines = [LogLine("stdout", 0.0, b"x" * 1_000_000)] * 10
    response = await client.get(f"/api/containers/{task_id}/logs", headers={**admin.headers, "Accept": _FRAMES})
    assert b"2 older lines are left out" in (await response.get_data())[:100]


@pytest.mark.parametrize(("form", "heartbeat"), [(EVENTS, b": heartbeat\n\n"), (FRAMES, b"\1\0\0\0\0\0\0\0")])
async def test_an_idle_log_stream_sends_heartbeats(
    world: Any, form: LogFormat, heartbeat: bytes, autojump_clock: MockClock
) -> None:
    """Proxies close connections that are idle for a minute."""
    world.containers.lines = []
    (task_id,) = await world.deploy(replicas=1)
    lines = world.containers.logs(world.fsm.state.tasks[task_id], follow=True)
    allowed = True
    async with LogStreamBody(
        lines, form, ShutdownSignal(), world.cluster, check_s=15, still_allowed=lambda: allowed
    ) as body:
        assert [await anext(body) for _ in range(2)] == [heartbeat] * 2
        assert trio.current_time() == 30
        await world.containers.live_send.send(LogLine("stdout", 0.0, b"news"))
        assert b"news" in await anext(body)
        allowed = False
        assert await anext(body, None) is None


@pytest.mark.parametrize("accept", ["*/*", "text/event-stream"])
async def test_followed_logs_are_streamed(admin: Any, world: Any, accept: str) -> None:
    (task_id,) = await world.deploy(replicas=1)
    world.containers.lines = [LogLine("stderr", 1_750_000_000.0, b"first")]
    client = world.app.test_client()
    url = f"/api/containers/{task_id}/logs?follow=true"
    with trio.fail_after(5):
        async with client.request(url, headers={**admin.headers, "Accept": accept}) as connection:
            await connection.send_complete()
            first = await connection.receive()
            await world.containers.live_send.send(LogLine("stdout", 1_750_000_001.0, b"second"))
            second = await connection.receive()
            world.containers.live_send.close()
            response = await connection.as_response()
    assert response.status_code == 200
    if accept == "*/*":
        assert (first, second) == (b"first\n", b"second\n")
        assert response.headers["Content-Type"].startswith("text/plain")
    else:
        event, data, *_ = first.decode().split("\n")
        assert event == "event: log"
        assert json.loads(data.removeprefix("data: ")) == {
            "stream": "stderr",
            "timestamp": "2025-06-15T15:06:40Z",
            "message": "first",
        }
    with trio.fail_after(1):
        await world.containers.ended.wait()


async def test_failures_of_the_node_have_their_own_status(admin: Any, world: Any, gone: Any, unreachable: Any) -> None:
    """Also for a followed log, whose response must not start before the node has answered."""
    (task_id,) = await world.deploy(replicas=1)
    for fault, expected in ((gone("no such container"), 404), (unreachable("node-1 does not respond"), 503)):
        world.containers.fault = fault
        for path in ("logs", "logs?follow=true", "stats"):
            status, error = await admin.send("GET", f"/containers/{task_id}/{path}")
            assert (status, error["message"]) == (expected, str(fault)), path
        assert (await admin.get(f"/containers/{task_id}"))["health"]["last_check"] is None


async def test_container_stats_have_the_documented_fields(admin: Any, world: Any) -> None:
    (task_id,) = await world.deploy(replicas=1)
    assert await admin.get(f"/containers/{task_id}/stats") == {
        "cpu_usage": 12.5,
        "memory_usage": 128_000_000,
        "memory_limit": 268_435_456,
        "network_rx": 1,
        "network_tx": 2,
        "block_read": 3,
        "block_write": 4,
        "timestamp": "2025-06-15T15:06:40Z",
    }


async def test_unknown_containers_and_the_logs_of_pending_ones_are_404(admin: Any, world: Any) -> None:
    (pending,) = await world.deploy(replicas=1, running=False)
    for path in ("/containers/x", "/containers/x/logs", "/containers/x/stats", f"/containers/{pending}/logs"):
        status, error = await admin.send("GET", path)
        assert (status, error["code"]) == (404, "resource_not_found"), path
    assert (await admin.get(f"/containers/{pending}"))["health"] == {"status": "unknown", "last_check": None}


async def test_container_health_has_the_documented_fields(admin: Any, world: Any) -> None:
    (task_id,) = await world.deploy(replicas=1)
    assert await admin.get(f"/health/container/{task_id}") == {
        "id": task_id,
        "status": "healthy",
        "last_check": "2025-06-15T15:06:40Z",
        "consecutive_failures": 0,
        "restart_count": 0,
        "health_history": [{"timestamp": "2025-06-15T15:06:40Z", "status": "healthy", "message": None}],
    }


async def test_system_health_reflects_components_services_and_the_leader(
    admin: Any, make_client: Any, world: Any
) -> None:
    client = make_client(world, {})
    task_ids = await world.deploy(replicas=2, service="web.local")
    good = await client.get("/health")
    component = {"status": "healthy", "total": 2, "healthy": 2, "unhealthy": 0}
    assert good["status"] == "healthy"
    assert good["components"]["containers"] == component
    assert good["components"]["nodes"] == {**component, "total": 1, "healthy": 1}
    assert good["components"]["services"] == {**component, "total": 1, "healthy": 1}
    assert good["alerts"] == {"critical": 0, "warning": 0, "info": 0}
    sick = TaskStatus(state=TaskState.RUNNING, health=Health.UNHEALTHY, engine_id="e", started_at_s=1.0)
    await world.report(task_ids[0], sick)
    assert (await client.get("/health"))["status"] == "degraded"
    await world.report(task_ids[1], sick)
    bad = await client.get("/health")
    assert bad["components"]["containers"]["status"] == "unhealthy"
    assert bad["components"]["services"] == {"status": "unhealthy", "total": 1, "healthy": 0, "unhealthy": 1}
    world.cluster.leader_id = None
    assert (await client.get("/health"))["status"] == "unhealthy"


async def test_the_container_parameter_selects_a_sidecar_or_init_container(admin: Any, world: Any) -> None:
    sides = {"init_containers": [{"name": "migrate", "image": "m"}], "sidecars": [{"name": "proxy", "image": "p"}]}
    (task_id,) = await world.deploy(replicas=1, **sides)
    detail = await admin.get(f"/containers/{task_id}")
    assert [(each["name"], each["role"]) for each in detail["containers"]] == [
        ("migrate", "init"),
        ("proxy", "sidecar"),
        ("web", "main"),
    ]
    for path in (f"/containers/{task_id}/logs", f"/containers/{task_id}/stats", "/apps/web/logs"):
        for asked, meant in (("proxy", "proxy"), ("web", "")):
            await admin.get(f"{path}?container={asked}")
            assert world.containers.asked["container"] == meant
        status, error = await admin.send("GET", f"{path}?container=nope")
        expected = "parameter 'container': expected one of web, migrate, proxy, got 'nope'"
        assert (status, error["message"]) == (400, expected)

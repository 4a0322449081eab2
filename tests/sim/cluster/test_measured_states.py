"""Tests how the CLI and the API report wrong ports, slow starts and late crashes."""

import itertools
import json
import re
import time
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from ipaddress import IPv4Address
from typing import Any

import httpx2
import pytest
import trio

from runtime.health import sockets
from runtime.health.port_verdict import ListeningSocket, SocketSnapshot
from tests.support.apps import containers, delete
from tests.support.rollouts import wait_ended
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.programs import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HOST_PORT = 18481
WRONG = "nothing listens on 8080 in web-1; it listens on 80"
listening: dict[tuple[str, int], None] = {}
cpu_readings: Iterator[float] = itertools.repeat(0.0)


async def listen(process: Process) -> int:
    """`listen PORT [SECONDS]` answers at one container port, and crashes after that time."""
    port = process.port_map[int(process.argv[1])]

    async def answer(stream: trio.SocketStream) -> None:
        if await stream.receive_some():
            await stream.send_all(f"HTTP/1.0 200 OK\r\n\r\n{process.env.get('TAG', '')}".encode())

    with trio.move_on_after(float(process.argv[2]) if process.argv[2:] else 1e6):
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(trio.serve_tcp, answer, port, host=process.address))
            listening[process.address, port] = None
            try:
                await trio.sleep_forever()
            finally:
                del listening[process.address, port]
    process.print("Error: cannot find module express", "stderr")
    return 1


def inspect_sockets(container: Any) -> SocketSnapshot:
    ports = [port for port in container.port_map.values() if (container.address, port) in listening]
    cpu_s = next(cpu_readings)
    return SocketSnapshot(
        frozenset(ListeningSocket("tcp", IPv4Address(container.address), port) for port in ports), cpu_s
    )


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimulatedCluster]:
    folder, options = tmp_path_factory.mktemp("cluster"), ["--deploy-watch", "10"]
    with (
        pytest.MonkeyPatch.context() as patch,
        SimulatedCluster(data_dir=folder, nodes=1, programs={"listen": listen}, options=options) as cluster,
    ):
        patch.setattr(sockets, "inspect_sockets", inspect_sockets)
        yield cluster


@pytest.fixture
def one_node(started: SimulatedCluster) -> Iterator[SimulatedCluster]:
    yield started
    delete(started, 1, "web")
    wait_until(lambda: not containers(started, 1, "web"), 60, "the end of the replicas", poll_s=1)


def make_spec(script: str, tag: str = "old", **more: Any) -> dict[str, Any]:
    ports = [{"container_port": 80, "host_port": HOST_PORT}, {"container_port": 8080}]
    return {"name": "web", "image": "i", "command": ["sh", "-c", script], "env": {"TAG": tag}, "ports": ports, **more}


def route_to(port: int, domain: str = "shop.test") -> dict[str, Any]:
    return {"domain": domain, "port": port, "tls": "off"}


def deploy(cluster: SimulatedCluster, spec: dict[str, Any], *flags: str) -> tuple[int, str, float]:
    """Return the exit status of `hivemind deploy`, its errors, and the simulated seconds that it took."""
    file, began_s = cluster.data_dir / "app.json", time.monotonic()
    file.write_text(json.dumps(spec))
    done = cluster.cli(1, "deploy", "-f", str(file), *flags)
    return done.returncode, done.stderr, time.monotonic() - began_s


def call_api(cluster: SimulatedCluster, method: str, path: str, body: Any = None) -> Any:
    with cluster.client(1, timeout_s=30) as client:
        answer = client.request(method, f"/api{path}", json=body)
        assert answer.is_success, answer.text
        return answer.json()["data"]


def fetch_tag(cluster: SimulatedCluster) -> str:
    try:
        return httpx2.get(f"http://{cluster.node(1).address}:{HOST_PORT}/", trust_env=False, verify=False).text
    except httpx2.TransportError:
        return ""


def start_old(cluster: SimulatedCluster, **more: Any) -> list[str]:
    call_api(cluster, "POST", "/deploy", make_spec("listen 80", **more))
    wait_until(lambda: fetch_tag(cluster) == "old", 30, "the old version")
    return list_ids(cluster)


def list_ids(cluster: SimulatedCluster) -> list[str]:
    return [each["id"] for each in containers(cluster, 1, "web") if each["status"] == "running"]


def list_alerts(cluster: SimulatedCluster) -> str:
    return "\n".join(alert["message"] for alert in call_api(cluster, "GET", "/alerts")["alerts"])


@pytest.mark.parametrize(
    "check", [None, pytest.param({"command": "true"}, marks=pytest.mark.soak)], ids=["none", "passes"]
)
def test_a_route_that_moves_to_a_wrong_port_fails_and_the_old_version_serves(
    one_node: SimulatedCluster, check: Any
) -> None:
    old = start_old(one_node, routes=[route_to(80)], health_check=check)
    status, errors, took_s = deploy(one_node, make_spec("listen 80", routes=[route_to(8080)], health_check=check))
    assert (status, WRONG in errors, took_s < 30) == (1, True, True), errors
    assert (list_ids(one_node), fetch_tag(one_node)) == (old, "old")
    assert call_api(one_node, "GET", "/apps/web")["routes"] == [route_to(80)]
    assert WRONG in list_alerts(one_node)


def test_a_new_route_to_a_wrong_port_is_rolled_back_without_new_replicas(one_node: SimulatedCluster) -> None:
    old = start_old(one_node, routes=[route_to(80)])
    time.sleep(21)
    status, errors, _ = deploy(one_node, make_spec("listen 80", routes=[route_to(80), route_to(8080, "admin.test")]))
    assert (status, WRONG in errors) == (1, True), errors
    assert (list_ids(one_node), fetch_tag(one_node)) == (old, "old")
    wait_until(lambda: containers(one_node, 1, "web")[0]["health"]["status"] == "none", 10, "the end of the finding")


def test_a_first_deploy_with_a_wrong_port_is_never_shown_as_healthy(one_node: SimulatedCluster) -> None:
    status, errors, took_s = deploy(one_node, make_spec("listen 80", routes=[route_to(8080)]))
    assert (status, WRONG in errors, took_s < 30) == (1, True, True), errors
    domain = call_api(one_node, "GET", "/domains/shop.test")
    assert (domain["answering_nodes"], domain["routes"][0]["serving_replicas"]) == (0, 0)
    assert [each["answers"] for each in domain["by_node"]] == [False]
    assert call_api(one_node, "GET", "/apps/web")["status"] == "failed"
    assert call_api(one_node, "GET", "/health")["components"]["containers"]["status"] == "unhealthy"
    assert WRONG in list_alerts(one_node)
    finding = {"kind": "wrong_port", "ports": [{"first": 8080, "last": 8080}], "listening": [80], "check": ""}
    assert call_api(one_node, "GET", "/apps/web")["containers"][0]["findings"] == [finding]
    assert containers(one_node, 1, "web")[0]["findings"] == [finding]


@pytest.mark.parametrize(
    ("script", "seen", "is_update"), [("listen 80", "80", True), ("sleep 999", "no TCP port", False)]
)
def test_a_closed_port_is_explained_while_it_is_awaited(one_node, monkeypatch, script, seen, is_update):
    monkeypatch.setitem(globals(), "cpu_readings", itertools.count(step=10.0))  # The program is busy.
    if is_update:
        start_old(one_node, routes=[route_to(80)])
    strategy = {"type": "rolling-update", "progress_deadline": "2m"}
    spec = make_spec(script, "new", routes=[route_to(8080)], update_strategy=strategy)
    began_s = time.time()
    _, errors, _ = deploy(one_node, spec, "--timeout", "25")
    app, listed, info = (
        call_api(one_node, "GET", "/apps/web"),
        one_node.cli(1, "ps"),
        one_node.cli(1, "app", "info", "web"),
    )
    outcome = "the update is rolled back" if is_update else "it is unready"
    pattern = rf"on 8080 in web-1 yet; it listens on {seen}; awaited until about (\S+), then {outcome}; `hivemind logs"
    waiting = errors.partition("hivemind: ")[0]
    messages = " ".join(each["message"] for each in app["containers"])
    for text in (waiting, listed.stdout + listed.stderr, info.stdout + info.stderr, messages):
        found = re.search(pattern, text)
        assert found, f"{text}\n{errors}"
        assert datetime.fromisoformat(found[1]).timestamp() - began_s == pytest.approx(120 if is_update else 600, abs=5)
    assert (app["status"], list_alerts(one_node)) == ("running" if is_update else "deploying", "")


def test_a_program_that_needs_a_minute_is_awaited_while_the_old_version_serves(one_node: SimulatedCluster) -> None:
    start_old(one_node)
    started = call_api(one_node, "PUT", "/apps/web", make_spec("sleep 60; listen 80", "new"))
    time.sleep(55)
    assert (fetch_tag(one_node), list_alerts(one_node)) == ("old", "")
    assert "nothing listens on 80 in web-1 yet" in call_api(one_node, "GET", "/apps/web")["deployment_message"]
    assert wait_ended(one_node, 1, started["deployment_id"]) == "completed"
    (replica,) = containers(one_node, 1, "web")
    assert (fetch_tag(one_node), replica["restart_count"], replica["health"]["status"]) == ("new", 0, "none")
    with one_node.client(1) as client:
        (listed,) = client.get("/api/apps/web").json()["data"]["containers"]
    assert (listed["health"], listed["unchecked"]) == ("healthy", True), "released clients wait for this word"
    assert "healthy" not in one_node.cli(1, "app", "info", "web").stdout
    counted = call_api(one_node, "GET", "/health")["components"]["containers"]
    assert counted == {"status": "healthy", "total": 1, "healthy": 0, "unhealthy": 0, "unchecked": 1}


@pytest.mark.parametrize(("after_s", "strategy"), [(8, "rolling-update"), (3, "blue-green")])
def test_a_late_crash_is_rolled_back(one_node: SimulatedCluster, after_s: int, strategy: str) -> None:
    start_old(one_node)
    status, errors, _ = deploy(one_node, make_spec(f"listen 80 {after_s}", "new", update_strategy={"type": strategy}))
    assert (status, "was rolled back" in errors, "cannot find module express" in errors) == (1, True, True), errors
    assert fetch_tag(one_node) == "old"


@pytest.mark.parametrize("after_s", [pytest.param(3, marks=pytest.mark.soak), 8])
def test_a_first_deploy_that_keeps_crashing_fails(one_node: SimulatedCluster, after_s: int) -> None:
    status, errors, took_s = deploy(one_node, make_spec(f"listen 80 {after_s}"))
    assert (status, "exited with code 1" in errors, took_s < 30) == (1, True, True), (errors, took_s)
    for _ in range(8):
        app = call_api(one_node, "GET", "/apps/web")
        assert app["status"] != "running", app["containers"]
        assert app["containers"][0]["health"] not in ("healthy", "none")
        time.sleep(1.3)


def test_the_monitoring_period_runs_once_and_is_cut_short_by_the_next_update(one_node: SimulatedCluster) -> None:
    start_old(one_node, replicas=4)
    first = call_api(one_node, "PUT", "/apps/web", make_spec("listen 80", "first", replicas=4))["deployment_id"]
    wait_until(
        lambda: call_api(one_node, "GET", "/apps/web")["env"] == {"TAG": "first"}, 8, "the promotion", poll_s=0.5
    )
    assert call_api(one_node, "GET", f"/deployments/{first}")["status"] == "in_progress"
    status, errors, took_s = deploy(one_node, make_spec("listen 80", "second", replicas=4))
    assert (status, 10 <= took_s < 20) == (0, True), (errors, took_s)
    assert call_api(one_node, "GET", f"/deployments/{first}")["status"] == "completed"


def test_a_user_defined_monitor_replaces_the_default_monitoring_period(one_node: SimulatedCluster) -> None:
    start_old(one_node)
    strategy = {"type": "rolling-update", "monitor": "1s"}
    status, errors, took_s = deploy(one_node, make_spec("listen 80", "new", update_strategy=strategy))
    assert (status, took_s < 10) == (0, True), (errors, took_s)

"""Tests decisions that depend on node reports: the CPU usage of replicas, and ports that other programs hold."""

import socket
from typing import Any

import pytest
import trio

from tests.support.apps import NOT_YET, containers, delete, deploy, wait_running
from tests.support.cluster import Node
from tests.support.leaders import catch_up, leader
from tests.support.rollouts import make_app
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.programs import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HOST_PORT = 18472


def _app(cluster: SimulatedCluster, number: int, name: str) -> dict[str, Any]:
    with cluster.client(number, timeout_s=30) as client:
        answer = client.get(f"/api/apps/{name}")
        assert answer.status_code == 200, answer.text
        return dict(answer.json()["data"])


def test_the_number_of_replicas_scales_with_their_cpu_usage(three: SimulatedCluster) -> None:
    done = trio.Event()

    async def compute(process: Process) -> int:
        process.use_cpu(1)
        await done.wait()
        process.use_cpu(0)
        return await process.execute(["sleep", "600"])

    three.programs["compute"] = compute
    rule = {"min": 1, "max": 3, "cpu_target": 1, "down_window": "2s"}
    body = {"name": "scaled", "image": "compute", "command": ["compute"], "autoscale": rule, "replicas": 1}
    deploy(three, 1, body)
    catch_up(three)
    chief = leader(three)
    other = next(node.number for node in three.nodes if node is not chief)

    def replicas(number: int) -> bool:
        seen.update(_app(three, other, "scaled"))
        return bool(seen["replicas"] == number and seen["running_replicas"] == number)

    seen: dict[str, Any] = {}
    wait_until(lambda: replicas(3), 60, "it has grown", errors=NOT_YET, poll_s=1)
    grown = seen["autoscale"]
    assert (grown["last"]["previous_replicas"], grown["last"]["replicas"]) == (1, 3)
    assert "cores, the target is 0.01 each" in grown["last"]["reason"]
    with three.client(other, timeout_s=30) as client:
        refused = client.post("/api/scale", json={"name": "scaled", "replicas": 9})
        assert (refused.status_code, "expected 1 to 3" in refused.text) == (409, True)
        assert client.post("/api/cluster/transfer-leader", json={"node": three.node(other).name}).status_code == 200
    three.loop.call(done.set)
    wait_until(lambda: replicas(1), 60, "it has shrunk under another leader", errors=NOT_YET, poll_s=1)
    with three.client(other, timeout_s=30) as client:
        events = client.get("/api/events", params={"resources": "app/scaled", "limit": 1000}).json()["data"]["events"]
    scalings = [event["data"] for event in events if event["type"] == "app_scaled"]
    assert [(data["previous_replicas"], data["replicas"]) for data in scalings][:1] == [(1, 3)], scalings
    assert scalings[-1]["replicas"] == 1, scalings
    delete(three, other, "scaled")


def test_an_unpublished_port_in_use_is_reported(three: SimulatedCluster) -> None:
    taken, port = three.node(2), {"port": HOST_PORT + 1, "protocol": "tcp"}

    def is_reported() -> bool:
        with three.client(3, timeout_s=30) as client:
            return port in client.get(f"/api/nodes/{taken.name}").json()["data"]["taken_ports"]

    with socket.create_server((taken.address, HOST_PORT + 1)):
        wait_until(is_reported, 40, "the report", errors=NOT_YET, poll_s=1)
        catch_up(three)
        with three.client(1, timeout_s=30) as client:
            body = Sleeper(three, "early").body(3, ports=[{"container_port": 80, "host_port": HOST_PORT + 1}])
            plan = client.post("/api/deploy", params={"dry_run": "true"}, json=body).json()["data"]
    assert {task["node_id"] for task in plan["placements"]} == {three.node(1).name, three.node(3).name}
    wait_until(lambda: not is_reported(), 40, "it is free again", errors=NOT_YET, poll_s=1)


def port_alert(cluster: SimulatedCluster, node: Node) -> str | None:
    with cluster.client(1, timeout_s=30) as client:
        alerts = client.get("/api/alerts").json()["data"]["alerts"]
    return next((alert["message"] for alert in alerts if alert["id"] == f"port-closed.{node.name}"), None)


def test_replicas_avoid_nodes_where_another_program_holds_their_port(three: SimulatedCluster) -> None:
    taken, free = three.node(2), [three.node(1).name, three.node(3).name]
    with socket.create_server((taken.address, HOST_PORT)):
        body = make_app("shy", ports=[{"container_port": 80, "host_port": HOST_PORT}])
        deploy(three, 1, body, running=False)

        def elsewhere() -> bool:
            seen[:] = [item["node_id"] for item in containers(three, 3, "shy") if item["status"] == "running"]
            return len(seen) == 3 and set(seen) == set(free) and len(containers(three, 3, "shy")) == 3

        seen: list[str] = []
        wait_until(elsewhere, 60, "they run on the other nodes", errors=NOT_YET, poll_s=1)
        with three.client(3, timeout_s=30) as client:
            detail = client.get(f"/api/nodes/{taken.name}").json()["data"]
        assert {"port": HOST_PORT, "protocol": "tcp"} in detail["taken_ports"]
        words = f"port {HOST_PORT}/tcp of shy cannot be opened: address already in use"
        wait_until(
            lambda: port_alert(three, taken) == f"node {taken.name}: {words}", 30, "its alert", errors=NOT_YET, poll_s=1
        )
        body = make_app("stuck", replicas=1, node_affinity=f"node.id={taken.name}", ports=body["ports"])
        delete(three, 1, "shy")
        deploy(three, 1, body, running=False)
        words = f"where another program has host port {HOST_PORT}/tcp"
        wait_until(
            lambda: words in containers(three, 1, "stuck")[0]["message"], 30, "the reason", errors=NOT_YET, poll_s=1
        )
    wait_running(three, 1, "stuck", 1)
    wait_until(lambda: port_alert(three, taken) is None, 40, "the end of its alert", errors=NOT_YET, poll_s=1)
    delete(three, 1, "stuck")

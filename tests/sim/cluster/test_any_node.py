"""Tests that every node accepts all requests: reads, writes, logins, and requests about containers of other nodes."""

import itertools
from functools import partial
from typing import Any

import httpx2
import pytest
import trio

from tests.support.apps import containers, deploy, wait_running
from tests.support.cluster import API_PORT
from tests.support.event_clients import basic
from tests.support.leaders import catch_up, followers, leader, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.loop import in_loop
from tests.support.simulated.programs import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


async def print_lines(process: Process) -> int:
    for number in itertools.count(1):
        process.print(f"line {number}")
        await trio.sleep(0.2)
    return 0


def get_response_data(answer: httpx2.Response, status: int = 200) -> Any:
    assert answer.status_code == status, answer.text
    return answer.json()["data"]


def test_a_node_returns_the_writes_that_it_accepted(three: SimulatedCluster) -> None:
    for node in followers(three):
        with three.client(node.number, timeout_s=30) as client:
            for number in range(30):
                name = f"own-{node.number}-{number}"
                created = client.post("/api/volumes/create", json={"name": name})
                assert created.status_code == 201
                read = client.get(f"/api/volumes/{name}")
                assert read.status_code == 200
                assert int(read.headers["X-Hivemind-Index"]) >= int(created.headers["X-Hivemind-Index"]) > 0
                assert 0 <= int(read.headers["X-Hivemind-Last-Contact-Ms"]) < 30_000

            def names_the_leader(client: httpx2.Client = client) -> bool:
                return client.get("/api/volumes").headers["X-Hivemind-Leader"] == leader(three).name

            wait_until(names_the_leader, 30, "the header with the leader")


def test_a_consistent_read_returns_writes_of_other_nodes(three: SimulatedCluster) -> None:
    with three.client(1) as one, three.client(2) as two, three.client(3) as three_:
        for number in range(20):
            name = f"elsewhere-{number}"
            assert one.post("/api/volumes/create", json={"name": name}).status_code == 201
            for client in (two, three_):
                assert client.get(f"/api/volumes/{name}", params={"consistent": "true"}).status_code == 200


def test_every_node_returns_the_same_errors_and_health(three: SimulatedCluster) -> None:
    for node in three.nodes:
        with httpx2.Client(base_url=node.url, timeout=30, trust_env=False, verify=False) as anybody:

            def names_the_leader(anybody: httpx2.Client = anybody) -> bool:
                return bool(get_response_data(anybody.get("/api/health"))["leader"] == leader(three).name)

            wait_until(names_the_leader, 30, "the leader in the health")
            for path, status, code in (
                ("/api/apps", 401, "authentication_failed"),
                ("/api/nonsense", 404, "resource_not_found"),
                ("/nonsense", 404, "resource_not_found"),
            ):
                answer = anybody.get(path)
                assert (answer.status_code, answer.json()["error"]["code"]) == (status, code)
                named = partial(lambda client, path: client.get(path).headers["X-Hivemind-Leader"], anybody, path)
                wait_until(named, 30, "the leader in the header")


class TestCredentials:
    def test_all_credentials_are_valid_at_every_node_and_a_logout_applies_to_all(self, three: SimulatedCluster) -> None:
        with three.client(1) as admin:
            body = {"username": "admin", "password": three.admin_password}
            token = get_response_data(admin.post("/api/auth/login", json=body))["token"]
            key = get_response_data(admin.post("/api/auth/api-keys", json={"name": "k"}), 201)["key"]

        def status(number: int, credentials: str) -> int:
            headers = {"Authorization": f"Bearer {credentials}"}
            with httpx2.Client(
                base_url=three.node(number).url, headers=headers, trust_env=False, verify=False
            ) as client:
                return client.get("/api/apps", params={"consistent": "true"}).status_code

        for number in (1, 2, 3):
            assert (status(number, token), status(number, key), status(number, token[:-2])) == (200, 200, 401)
        headers = {"Authorization": f"Bearer {token}"}
        with httpx2.Client(base_url=three.node(3).url, headers=headers, trust_env=False, verify=False) as client:
            assert client.post("/api/auth/logout").status_code == 200
        for number in (1, 2, 3):
            wait_until(lambda number=number: status(number, token) == 401, 30, f"it is revoked at node {number}")
            assert status(number, key) == 200


@pytest.fixture(scope="module")
def logging_container(three: SimulatedCluster) -> dict[str, Any]:
    """A container on node 3 that writes logs. The tests request them from node 1."""
    three.programs["chat"] = print_lines
    body = {"name": "chatty", "image": "chat", "command": ["chat"], "replicas": 3}
    deploy(three, 1, body)
    return next(item for item in containers(three, 1, "chatty") if item["node_id"] == three.node(3).name)


class TestContainers:
    def test_logs_are_read_from_another_node(self, three: SimulatedCluster, logging_container: dict[str, Any]) -> None:
        path = f"/api/containers/{logging_container['id']}/logs"
        with three.client(1) as client:

            def lines(**params: Any) -> list[str]:
                return list(get_response_data(client.get(path, params=params))["logs"].splitlines())

            def times() -> list[str]:
                return [line.partition(" ")[0] for line in lines(timestamps=True)]

            wait_until(lambda: len(set(times())) >= 10, 60, "ten lines at different times", poll_s=1)
            everything = lines()
            assert [line.rpartition("line ")[2] for line in everything[:3]] == ["1", "2", "3"]
            assert len(lines(tail=4)) == 4
            assert lines(tail=0) == []
            middle = list(dict.fromkeys(times()))[4]
            since, until = lines(since=middle), lines(until=middle)
            assert until == everything[: len(until)]
            assert 0 < len(until) < len(everything)
            assert 1 < int(since[0].rpartition(" ")[2]) <= len(until) + 1
            assert client.get(path, params={"tail": "many"}).status_code == 400

    @in_loop
    async def test_logs_are_streamed_from_another_node(
        self, three: SimulatedCluster, logging_container: dict[str, Any]
    ) -> None:
        path = f"/api/containers/{logging_container['id']}/logs"
        got = b""
        async with await trio.open_tcp_stream(three.node(2).address, API_PORT) as stream:
            head = f"GET {path}?follow=true&tail=1 HTTP/1.0\r\nHost: x\r\nAuthorization: {basic(three)}\r\n\r\n"
            await stream.send_all(head.encode())
            with trio.fail_after(60):
                while got.count(b"line ") < 6:
                    piece = await stream.receive_some()
                    assert piece, got
                    got += piece
        numbers = [int(part.split()[0]) for part in got.split(b"line ")[1:] if part.endswith(b"\n")]
        assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))

    def test_stats_and_health_are_read_from_another_node(
        self, three: SimulatedCluster, logging_container: dict[str, Any]
    ) -> None:
        for number in (1, 2, 3):
            with three.client(number) as client:
                stats = get_response_data(client.get(f"/api/containers/{logging_container['id']}/stats"))
                assert stats["memory_usage"] > 0
                assert stats["cpu_usage"] >= 0
                assert (
                    get_response_data(client.get(f"/api/health/container/{logging_container['id']}"))["status"]
                    == "none"
                )
                path = f"/api/health/node/{three.node(3).name}"
                wait_until(
                    lambda client=client, path=path: get_response_data(client.get(path))["cpu_usage"] is not None,
                    30,
                    "the CPU use",
                    poll_s=1,
                )


def test_a_published_port_is_served_by_every_node(three: SimulatedCluster) -> None:
    """With a single replica, the two other nodes forward connections to it."""
    port = 24480
    ports = [{"container_port": 80, "host_port": port}]
    deploy(three, 2, {"name": "one-web", "image": "hivemind/whoami", "replicas": 1, "ports": ports})
    for node in three.nodes:

        def answers(url: str = f"http://{node.address}:{port}/") -> bool:
            return httpx2.get(url, timeout=5, trust_env=False, verify=False).status_code == 200

        wait_until(answers, 60, f"the port at node {node.number}", errors=(httpx2.TransportError,))
    with three.client(3) as client:
        taken = client.post("/api/deploy", json={"name": "other", "image": "hivemind/whoami", "ports": ports})
        assert taken.status_code == 409
        assert get_response_data(client.delete("/api/apps/one-web"))


def test_a_volume_is_created_at_its_first_use(three: SimulatedCluster) -> None:
    mounts = [{"name": "fresh", "mount_path": "/data"}]
    body = {"name": "user", "image": "sh", "command": ["sleep", "1000"], "replicas": 1, "volumes": mounts}
    ids = deploy(three, 3, body)
    with three.client(1) as client:
        volume = get_response_data(client.get("/api/volumes/fresh", params={"consistent": "true"}))
        assert (volume["type"], volume["used_by"]) == ("local", ids)
        assert client.delete("/api/volumes/fresh").status_code == 409


def test_without_a_leader_reads_succeed_and_writes_are_refused(three: SimulatedCluster) -> None:
    """Kills two of three nodes. The last one answers from its State. This test runs last, because it damages the
    cluster."""
    deploy(three, 1, {"name": "stays", "image": "sh", "command": ["sleep", "1000"], "replicas": 3})
    catch_up(three)
    left = followers(three)[0]
    for node in three.nodes:
        if node is not left:
            node.kill9()
    with three.client(left.number, timeout_s=30) as client:
        wait_until(
            lambda: client.get("/api/apps").headers["X-Hivemind-Leader"] == "", 30, "it knows no leader", poll_s=0.5
        )
        refused = client.post("/api/volumes/create", json={"name": "never"})
        assert refused.status_code == 503
        assert refused.json()["error"]["code"] == "unavailable"
        assert int(refused.headers["Retry-After"]) >= 1
        names = {app["name"] for app in get_response_data(client.get("/api/apps"))["apps"]}
        assert "stays" in names
        assert get_response_data(client.get("/api/health"))["status"] == "unhealthy"
        assert client.get("/api/apps", params={"consistent": "true"}).status_code == 503
        assert get_response_data(client.get("/api/containers", params={"app": "stays"}))["total"] == 3
    for node in three.nodes:
        if node is not left:
            node.start()
    wait_all_voting(three)
    wait_running(three, left.number, "stays", 3)
    with three.client(left.number) as client:
        assert client.get("/api/volumes/never").status_code == 404
        assert client.post("/api/volumes/create", json={"name": "now"}).status_code == 201

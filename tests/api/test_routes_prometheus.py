"""Tests Prometheus service discovery for nodes and labelled replicas, and the proxy for their metrics."""

import json
from typing import Any

import pytest

from tests.api.conftest import FakeCommand

SCRAPED = {"prometheus.io/scrape": "true", "team-a": "x"}
_PAGE = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nTransfer-Encoding: chunked\r\n\r\n"


class Server(FakeCommand):
    """Answers a request with `answer`, in pieces, and then closes the connection."""

    answer = b""

    def __init__(self, command: list[str], tty: bool) -> None:
        super().__init__(command, tty)
        self.asked = b""
        self._pieces = [self.answer[i : i + 7] for i in range(0, len(self.answer), 7)]

    async def send(self, data: bytes) -> None:
        self.asked += data

    async def receive(self) -> tuple[str, bytes]:
        return "stdout", self._pieces.pop(0) if self._pieces else b""


async def _get(world: Any, admin: Any, path: str) -> tuple[int, str, bytes]:
    answer = await world.app.test_client().get(f"/api{path}", headers=admin.headers)
    return answer.status_code, answer.headers["Content-Type"], await answer.get_data()


async def test_nodes_and_replicas_are_listed(world: Any, admin: Any) -> None:
    await world.deploy("quiet")
    (task_id,) = await world.deploy("web", replicas=1, labels=SCRAPED, ports=[{"container_port": 8080}])
    status, content_type, body = await _get(world, admin, "/metrics/targets")
    assert (status, content_type) == (200, "application/json")
    node, replica = json.loads(body)
    assert node["labels"] == {
        "job": "hivemind",
        "instance": "node-1",
        "__scheme__": "http",
        "__metrics_path__": "/api/metrics",
    }
    assert replica["targets"] == node["targets"]
    assert replica["labels"] == {
        "job": "web",
        "instance": task_id,
        "namespace": "default",
        "node": "node-1",
        "__meta_hivemind_label_prometheus_io_scrape": "true",
        "__meta_hivemind_label_team_a": "x",
        "__scheme__": "http",
        "__metrics_path__": f"/api/containers/{task_id}/metrics",
    }


async def test_the_metrics_of_a_replica_are_proxied(world: Any, admin: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.api.conftest.FakeCommand", Server)
    labels = {**SCRAPED, "prometheus.io/port": "9100", "prometheus.io/path": "/numbers"}
    (task_id,) = await world.deploy("web", replicas=1, labels=labels)
    path = f"/containers/{task_id}/metrics"
    monkeypatch.setattr(Server, "answer", _PAGE + b"7\r\nup_a 1\n\r\n7\r\nup_b 2\n\r\n0\r\n\r\n")
    assert await _get(world, admin, path) == (200, "text/plain; version=0.0.4", b"up_a 1\nup_b 2\n")
    assert world.containers.command.command == ["9100"]
    assert world.containers.command.asked.startswith(b"GET /numbers HTTP/1.1\r\n")
    for answer, expected in (
        (b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", b"the container responded with 404 at /numbers"),
        (b"", b"closed the connection before the end"),
        (b"SSH-2.0-OpenSSH_9.2\r\n\r\n", b"does not respond with HTTP"),
        (_PAGE + b"7\r\nup_", b"closed the connection before the end"),
    ):
        monkeypatch.setattr(Server, "answer", answer)
        status, _, body = await _get(world, admin, path)
        assert (status, expected in body) == (503, True), body


@pytest.mark.parametrize(
    ("labels", "status", "expected"),
    [
        ({}, 404, "lacks the label prometheus.io/scrape"),
        (SCRAPED, 400, "label prometheus.io/port: expected a port of the container, got none"),
        ({**SCRAPED, "prometheus.io/port": "http"}, 400, "got http"),
        ({**SCRAPED, "prometheus.io/port": "80", "prometheus.io/path": "a b"}, 400, "label prometheus.io/path"),
    ],
)
async def test_a_replica_without_metrics_returns_an_error_with_the_reason(
    world: Any, admin: Any, labels: dict[str, str], status: int, expected: str
) -> None:
    (task_id,) = await world.deploy("web", replicas=1, labels=labels)
    found, _, body = await _get(world, admin, f"/containers/{task_id}/metrics")
    assert (found, expected in json.loads(body)["error"]["message"]) == (status, True), body

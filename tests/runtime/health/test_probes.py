"""Tests health probe planning, and probes over real sockets."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest
import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived, StreamEnded
from trio.testing import MockClock

from consensus.model.app_spec import AppSpec, Port
from consensus.model.health_check import HealthCheck, HttpProbe, TcpProbe
from consensus.model.service import ServiceCheck
from runtime.engine.base import ContainerState
from runtime.health.probe_plan import (
    CommandTarget,
    GrpcTarget,
    HttpTarget,
    TcpTarget,
    make_probe_plan,
    make_service_probe_plan,
)
from runtime.health.probes import ProbeResult, ProbeRunner
from tests.runtime.fake_engine import FakeEngine

CONTAINER = ContainerState(
    engine_id="c1",
    name="web",
    image="i",
    labels={},
    status="running",
    created_at_s=1.0,
    address="127.0.0.1",
    port_map={80: 12345},
)
WEB = AppSpec(name="web", image="i", ports=[Port(container_port=53, protocol="udp"), Port(container_port=80)])


def test_a_check_without_a_port_uses_the_apps_first_tcp_port() -> None:
    http = make_probe_plan(
        HealthCheck(http=HttpProbe(path="/up", status="200,301-302")), CONTAINER, WEB.first_tcp_port
    ).target
    assert http == HttpTarget(
        address="127.0.0.1", port=12345, scheme="http", path="/up", statuses=((200, 200), (301, 302))
    )
    assert make_probe_plan(HealthCheck(tcp=TcpProbe(port=99)), CONTAINER, WEB.first_tcp_port).target == TcpTarget(
        "127.0.0.1", 99
    )
    assert make_probe_plan(HealthCheck(command="x"), CONTAINER, WEB.first_tcp_port).target == CommandTarget(
        "c1", ("/bin/sh", "-c", "x")
    )
    plan = make_service_probe_plan(ServiceCheck(protocol="https", healthy_threshold=4), WEB, CONTAINER)
    assert isinstance(plan.target, HttpTarget)
    assert (plan.target.scheme, plan.rules.healthy_threshold) == ("https", 4)


@pytest.mark.parametrize(
    ("check", "field"),
    [
        ({}, "health_check"),
        ({"command": "x", "tcp": {"port": 1}}, "health_check"),
        ({"tcp": {}}, "health_check.tcp.port"),
        ({"http": {"port": 80, "status": "many"}}, "health_check.http.status"),
        ({"http": {"port": 80, "status": 700}}, "health_check.http.status"),
        ({"http": {"port": 80, "headers": {"a": "b\r\nc: d"}}}, "health_check.http.headers"),
        ({"command": "x", "interval": "0s"}, "health_check.interval"),
        ({"command": "x", "timeout": "soon"}, "health_check.timeout"),
    ],
)
def test_an_invalid_check_is_rejected_with_its_field(check: dict[str, Any], field: str) -> None:
    spec = msgspec.convert({"name": "web", "image": "i", "health_check": check}, AppSpec)
    assert field in [name for name, _ in spec.problems()]


@pytest.mark.parametrize(
    ("restart", "field"),
    [
        ({"backoff": "0s"}, "restart.backoff"),
        ({"backoff": "2m"}, "restart.max_backoff"),
        ({"window": "1m"}, "restart.window"),
    ],
)
def test_an_invalid_restart_policy_is_rejected_with_its_field(restart: dict[str, Any], field: str) -> None:
    spec = msgspec.convert({"name": "web", "image": "i", "restart": restart}, AppSpec)
    assert [name for name, _ in spec.problems()] == [field]


@asynccontextmanager
async def _run_server(answer: bytes | None) -> AsyncIterator[int]:
    """A port whose connections get `answer`, or no answer if it is None."""

    async def serve(stream: trio.SocketStream) -> None:
        async with stream:
            try:
                if await stream.receive_some(4096):
                    if answer is None:
                        await trio.sleep_forever()
                    await stream.send_all(answer)
            except trio.BrokenResourceError:
                return

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, serve, 0)
        yield listeners[0].socket.getsockname()[1]
        nursery.cancel_scope.cancel()


def _make_target(port: int, **probe: Any) -> HttpTarget:
    container = msgspec.structs.replace(CONTAINER, port_map={80: port})
    target = make_probe_plan(HealthCheck(http=HttpProbe(**probe)), container, WEB.first_tcp_port).target
    assert isinstance(target, HttpTarget)
    return target


@pytest.mark.parametrize(
    ("status", "expected", "message"),
    [(204, "200-399", ""), (302, "200-399", ""), (503, "200-399", "GET /: status 503"), (503, 503, "")],
)
async def test_only_the_status_of_an_http_probe_counts(status: int, expected: int | str, message: str) -> None:
    async with _run_server(f"HTTP/1.1 {status} X\r\nContent-Length: 3\r\n\r\nabc".encode()) as port:
        result = await ProbeRunner(FakeEngine()).probe(_make_target(port, status=expected), timeout_s=5.0)
    assert result == ProbeResult(message)


async def test_headers_are_sent_and_an_invalid_response_fails() -> None:
    async with _run_server(b"rubbish\r\n\r\n") as port:
        result = await ProbeRunner(FakeEngine()).probe(_make_target(port, headers={"X-Probe": "1"}), timeout_s=5.0)
    assert result is not None
    assert result.message.startswith("GET /: ")


@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        ({"Host": "müller.test"}, "the header Host cannot be sent"),
        ({"A b": "c"}, "Illegal header name"),
        ({"Content-Length": "5"}, "Content-Length"),
    ],
)
async def test_a_stored_header_that_cannot_be_sent_fails_the_probe(headers: dict[str, str], reason: str) -> None:
    assert list(HealthCheck(http=HttpProbe(headers=headers)).problems(has_tcp_port=True))
    async with _run_server(None) as port:
        result = await ProbeRunner(FakeEngine()).probe(_make_target(port, headers=headers), timeout_s=5.0)
    assert result is not None
    assert reason in result.message


async def test_a_probe_fails_on_timeout(autojump_clock: MockClock) -> None:
    async with _run_server(None) as port:
        result = await ProbeRunner(FakeEngine()).probe(_make_target(port), timeout_s=2.0)
    assert result == ProbeResult("no response within 2 s")


async def test_an_accepted_connection_passes_and_a_closed_port_fails() -> None:
    probes = ProbeRunner(FakeEngine())
    async with _run_server(b"") as port:
        assert await probes.probe(TcpTarget("127.0.0.1", port), timeout_s=5.0) == ProbeResult()
    closed = f"127.{random.randint(1, 254)}.{random.randint(0, 254)}.9"
    result = await probes.probe(TcpTarget(closed, 9), timeout_s=5.0)
    assert result is not None
    assert result.message == "port 9: connection refused"
    assert await probes.probe(TcpTarget(None, 9), timeout_s=5.0) == ProbeResult("the container has no address")
    assert await probes.probe(TcpTarget("127.0.0.1", None), timeout_s=5.0) == ProbeResult(
        "the container has no port to probe"
    )


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ("", ""),
        ("shop.Cart", ""),
        ("down", "gRPC: NOT_SERVING"),
        ("other", "gRPC: unknown service"),
        ("none", "gRPC: the server has no health service"),
    ],
)
async def test_a_grpc_health_service_is_probed(service: str, message: str) -> None:
    async def serve(stream: trio.abc.Stream) -> None:
        connection = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        connection.initiate_connection()
        await stream.send_all(connection.data_to_send())
        body = b""
        async for data in stream:
            for event in connection.receive_data(data):
                if isinstance(event, RequestReceived):
                    headers = dict(event.headers)
                    assert headers[":path"] == "/grpc.health.v1.Health/Check"
                    assert headers["content-type"] == "application/grpc"
                elif isinstance(event, DataReceived):
                    body += event.data
                elif isinstance(event, StreamEnded):
                    _respond(connection, event.stream_id, body)
            await stream.send_all(connection.data_to_send())

    async with trio.open_nursery() as nursery:
        listeners = await nursery.start(trio.serve_tcp, serve, 0)
        port = listeners[0].socket.getsockname()[1]
        target = GrpcTarget("127.0.0.1", port, service)
        assert await ProbeRunner(FakeEngine()).probe(target, timeout_s=5) == ProbeResult(message)
        nursery.cancel_scope.cancel()


def _respond(connection: H2Connection, stream_id: int, body: bytes) -> None:
    """As gRPC servers do: errors have their code in the headers, and no body."""
    assert int.from_bytes(body[1:5], "big") == len(body) - 5
    service = body[7:].decode()
    headers = [(":status", "200"), ("content-type", "application/grpc")]
    if service in ("other", "none"):
        code = [("grpc-status", "5"), ("grpc-message", "unknown%20service")] if service == "other" else []
        connection.send_headers(stream_id, [*headers, *(code or [("grpc-status", "12")])], end_stream=True)
        return
    connection.send_headers(stream_id, headers)
    connection.send_data(stream_id, b"\0\0\0\0\x02\x08" + (b"\x02" if service == "down" else b"\x01"))
    connection.send_headers(stream_id, [("grpc-status", "0")], end_stream=True)

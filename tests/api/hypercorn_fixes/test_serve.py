"""Tests the HTTP server on real sockets: fixes for hypercorn's bugs, and misbehaving clients."""

import base64
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import trio
from msgspec.structs import replace

from api.http.hypercorn_fixes.connection import Connection
from api.http.responses import JSON
from api.serve import ServeConfig, serve
from consensus import commands
from consensus.model.volume import Volume
from runtime.container_access import LogLine
from runtime.volumes.results import VolumeContents
from tests.support.send_queues import wait_until_blocked

QUICK = ServeConfig(
    idle_timeout_s=0.3, head_timeout_s=0.3, drain_timeout_s=0.5, send_timeout_s=0.4, head_limit_bytes=8192, grace_s=3.0
)


class Server:
    def __init__(self, address: tuple[str, int], shutdown: trio.Event) -> None:
        self.address = address
        self.shutdown = shutdown
        self.ended = trio.Event()

    async def connect(self) -> trio.SocketStream:
        return await trio.open_tcp_stream(*self.address)


@asynccontextmanager
async def serving(app: Any, config: ServeConfig = QUICK) -> AsyncIterator[Server]:
    """Serve `app` on loopback; at the end the server must shut down within its grace period."""
    shutdown = trio.Event()

    async def run(*, task_status: Any) -> None:
        await serve(app, bind=[("127.0.0.1", 0)], shutdown=shutdown, config=config, task_status=task_status)
        server.ended.set()

    async with trio.open_nursery() as nursery:
        server = Server(("", 0), shutdown)
        (server.address,) = await nursery.start(run)
        yield server
        shutdown.set()
        with trio.fail_after(config.grace_s + 10):
            await server.ended.wait()


@pytest.mark.slow
async def test_a_large_upload_is_received_only_as_fast_as_the_app_reads(world: Any) -> None:
    """Unread data stays on the client's side."""
    size = 40 * 1024 * 1024
    gate = trio.Event()
    taken = 0

    async def restore(node_id: str, name: str, pieces: AsyncIterator[bytes]) -> VolumeContents:
        nonlocal taken
        await gate.wait()
        async for piece in pieces:
            assert len(piece) <= 2 * 1024 * 1024
            taken += len(piece)
        return VolumeContents(taken, 1)

    world.volumes.restore = restore
    await world.propose(commands.CreateVolume(volume=Volume(name="v", created_at_s=0)))
    headers = "".join(f"{k}: {v}\r\n" for k, v in (await world.login()).items())
    head = f"PUT /api/volumes/v/restore HTTP/1.1\r\nHost: x\r\nContent-Length: {size}\r\n{headers}\r\n"
    async with serving(world.app, ServeConfig()) as server, await server.connect() as stream:
        sent = 0
        with trio.move_on_after(1.0):
            await stream.send_all(head.encode())
            while sent < size:
                await stream.send_all(bytes(65536))
                sent += 65536
        assert sent < size / 2, "the app reads nothing, so the client must not be able to send everything"
        gate.set()
        # The timeout may have interrupted a send, so the last block may be incomplete.
        with trio.fail_after(20):
            while taken < sent - 65536:  # noqa: ASYNC110
                await trio.sleep(0.01)


class Reader:
    """Reads the responses of one connection, by Content-Length or to the end of the stream."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self.buffer = b""

    async def head(self) -> tuple[int, dict[str, str]]:
        while b"\r\n\r\n" not in self.buffer:
            await self._more()
        head, _, self.buffer = self.buffer.partition(b"\r\n\r\n")
        first, *lines = head.decode().split("\r\n")
        headers = {k.lower(): v.strip() for k, _, v in (line.partition(":") for line in lines)}
        return int(first.split()[1]), headers

    async def answer(self) -> tuple[int, Any]:
        status, headers = await self.head()
        length = int(headers["content-length"])
        while len(self.buffer) < length:
            await self._more()
        body, self.buffer = self.buffer[:length], self.buffer[length:]
        return status, json.loads(body)

    async def until(self, text: bytes) -> bytes:
        while text not in self.buffer:
            await self._more()
        before, _, self.buffer = self.buffer.partition(text)
        return before

    async def to_end(self) -> bytes:
        while data := await self._stream.receive_some():
            self.buffer += data
        return self.buffer

    async def _more(self) -> None:
        data = await self._stream.receive_some()
        assert data, f"closed after {self.buffer!r}"
        self.buffer += data


def encode_request(method: str, path: str, headers: dict[str, str] | None = None) -> bytes:
    lines = [f"{method} {path} HTTP/1.1", "host: test", *(f"{k}: {v}" for k, v in (headers or {}).items())]
    return ("\r\n".join(lines) + "\r\n\r\n").encode()


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def test_a_response_sent_before_the_body_arrives_keeps_the_connection(world: Any) -> None:
    """A POST gets a 401 before its body arrives; the same connection then serves another request."""
    async with serving(world.app) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(5):
            await stream.send_all(encode_request("POST", "/api/deploy", {"content-length": "10"}))
            status, body = await reader.answer()
            assert (status, body["error"]["code"]) == (401, "authentication_failed")
            await stream.send_all(b"0123456789" + encode_request("GET", "/api/health"))
            assert (await reader.answer())[0] == 200


@pytest.mark.parametrize(("method", "path", "status"), [("POST", "/api/nothing", 404), ("PUT", "/api/health", 405)])
async def test_early_404_and_405_keep_the_connection(world: Any, method: str, path: str, status: int) -> None:
    async with serving(world.app) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(5):
            for _ in range(3):
                await stream.send_all(encode_request(method, path, {"content-length": "4"}) + b"body")
                assert (await reader.answer())[0] == status


async def test_an_idle_connection_is_closed_after_a_request(world: Any) -> None:
    """hypercorn starts no idle timer after a request."""
    async with serving(world.app) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(5):
            await stream.send_all(encode_request("GET", "/api/health"))
            assert (await reader.answer())[0] == 200
            start_s = trio.current_time()
            assert await reader.to_end() == b""
            assert 0.2 < trio.current_time() - start_s < 2


async def test_an_idle_connection_is_closed_to_admit_a_new_one(world: Any) -> None:
    """Proxies keep many idle connections open for a long time."""
    config = replace(QUICK, idle_timeout_s=60, head_timeout_s=60, max_connections=2)
    world.cluster.read_barrier = trio.Event().wait
    auth = await world.login()
    async with serving(world.app, config) as server, await server.connect() as busy, await server.connect() as idle:
        with trio.fail_after(5):
            await busy.send_all(encode_request("GET", "/api/health"))
            assert (await Reader(busy).answer())[0] == 200
            await idle.send_all(encode_request("GET", "/api/health"))
            assert (await Reader(idle).answer())[0] == 200
            await busy.send_all(encode_request("GET", "/api/apps?consistent=true", auth))
            async with await server.connect() as new:
                await new.send_all(encode_request("GET", "/api/health"))
                assert (await Reader(new).answer())[0] == 200
                assert await Reader(idle).to_end() == b""
                await new.send_all(encode_request("GET", "/api/apps?consistent=true", auth))
                async with await server.connect() as refused:
                    assert await Reader(refused).to_end() == b""


@pytest.mark.slow
async def test_a_silent_connection_is_closed_and_a_slow_head_gets_408(world: Any) -> None:
    """Slowloris: a client that sends one byte at a time cannot hold a connection."""
    async with serving(world.app) as server:
        with trio.fail_after(5):
            async with await server.connect() as silent:
                assert await Reader(silent).to_end() == b""
            async with await server.connect() as slow:
                sent = 0

                async def trickle() -> None:
                    nonlocal sent
                    for byte in encode_request("GET", "/api/health", {"x-long": "y" * 100}):
                        await slow.send_all(bytes([byte]))
                        sent += 1
                        await trio.sleep(0.05)

                async with trio.open_nursery() as nursery:
                    nursery.start_soon(trickle)
                    status, body = await Reader(slow).answer()
                    nursery.cancel_scope.cancel()
                assert (status, body["error"]["code"]) == (408, "request_timeout")
                assert sent < 20


async def test_oversized_headers_and_bodies_are_refused(make_world: Any) -> None:
    world = make_world(body_limit_bytes=1000)
    await world.found()
    auth = await world.login()
    async with serving(world.app) as server:
        with trio.fail_after(10):
            async with await server.connect() as stream:
                await stream.send_all(b"GET / HTTP/1.1\r\nx: " + b"y" * 10000)
                assert (await Reader(stream).answer())[0] == 431
            async with await server.connect() as stream:
                reader = Reader(stream)
                await stream.send_all(encode_request("POST", "/api/deploy", {**auth, "content-length": "1001"}))
                status, body = await reader.answer()
                assert (status, body["error"]["code"]) == (413, "payload_too_large")
                await stream.send_all(b"x" * 1001 + encode_request("GET", "/api/health"))
                assert (await reader.answer())[0] == 200
            async with await server.connect() as stream:
                reader = Reader(stream)
                await stream.send_all(encode_request("POST", "/api/deploy", {**auth, "transfer-encoding": "chunked"}))
                for _ in range(3):
                    await stream.send_all(b"200\r\n" + b"x" * 512 + b"\r\n")
                assert (await reader.answer())[0] == 413
                await stream.send_all(b"0\r\n\r\n" + encode_request("GET", "/api/health"))
                assert (await reader.answer())[0] == 200


@pytest.mark.slow
async def test_a_huge_refused_body_is_discarded_without_buffering(world: Any) -> None:
    auth = await world.login()
    before = resident_bytes()
    async with serving(world.app, ServeConfig()) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(20):
            size = 100 * 1024 * 1024
            await stream.send_all(encode_request("POST", "/api/deploy", {**auth, "content-length": str(size)}))
            block = bytes(1024 * 1024)
            for _ in range(100):
                await stream.send_all(block)
            assert (await reader.answer())[0] == 413
            await stream.send_all(encode_request("GET", "/api/health"))
            assert (await reader.answer())[0] == 200
    grown = resident_bytes() - before
    assert grown < 20 * 1024 * 1024


async def test_expect_100_continue_is_refused_for_a_body_that_is_too_large(make_world: Any) -> None:
    world = make_world(body_limit_bytes=1000)
    await world.found()
    auth = await world.login()
    async with serving(world.app) as server:
        with trio.fail_after(5):
            async with await server.connect() as stream:
                headers = {**auth, "expect": "100-continue", "content-length": "5000"}
                await stream.send_all(encode_request("POST", "/api/deploy", headers))
                reader = Reader(stream)
                status, response_headers = await reader.head()
                assert (status, response_headers["connection"]) == (413, "close")
            async with await server.connect() as stream:
                headers = {**auth, "expect": "100-continue", "content-length": "2"}
                await stream.send_all(encode_request("POST", "/api/scale", headers))
                reader = Reader(stream)
                assert (await reader.head())[0] == 100
                await stream.send_all(b"{}")
                assert (await reader.answer())[0] == 400


@pytest.mark.parametrize(
    "garbage",
    [b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(range(200)), b"\r\n" * 5 + b"nonsense\r\n\r\n"],
)
async def test_malformed_requests_get_an_error_and_the_server_keeps_working(world: Any, garbage: bytes) -> None:
    async with serving(world.app) as server:
        with trio.fail_after(5):
            async with await server.connect() as stream:
                await stream.send_all(garbage)
                assert b" 400 " in await Reader(stream).to_end()
            for line in (b"GET ?x HTTP/1.1", b"GET * HTTP/1.1", b"FOO /api/apps HTTP/1.1", b"GET /api/%00%ff HTTP/1.1"):
                async with await server.connect() as stream:
                    await stream.send_all(line + b"\r\nhost: x\r\nconnection: close\r\n\r\n")
                    assert (await Reader(stream).to_end()).startswith(b"HTTP/1.1 4"), line
            async with await server.connect() as stream:
                await stream.send_all(encode_request("GET", "/api/health"))
                assert (await Reader(stream).answer())[0] == 200


@pytest.mark.slow
async def test_a_client_that_stops_reading_is_disconnected_and_does_not_block_the_shutdown(world: Any) -> None:
    """The response is larger than the socket buffers, and the client reads nothing."""
    auth = await world.login()
    (task_id,) = await world.deploy(replicas=1)
    world.containers.lines = [LogLine("stdout", 0.0, b"x" * 1000)] * 7000
    config = ServeConfig(send_timeout_s=60, grace_s=0.5)
    async with serving(world.app, config) as server:
        stream = await server.connect()
        await stream.send_all(encode_request("GET", f"/api/containers/{task_id}/logs", auth))
        await trio.sleep(0.2)
        server.shutdown.set()
        with trio.fail_after(10):
            await server.ended.wait()
        await stream.aclose()
    async with serving(world.app, QUICK) as server:
        stream = await server.connect()
        await stream.send_all(encode_request("GET", f"/api/containers/{task_id}/logs?follow=true", auth))
        with trio.fail_after(5):
            await world.containers.opened.wait()
            await world.containers.ended.wait()
        await stream.aclose()


@pytest.mark.slow
async def test_the_kernel_send_buffer_keeps_a_download_going_while_the_loop_is_busy(world: Any) -> None:
    """At 100 Mbit/s, 128 KiB last for 10 ms."""
    auth = await world.login()
    (task_id,) = await world.deploy(replicas=1)

    class Endless(AsyncIterator[bytes]):
        async def __anext__(self) -> bytes:
            await trio.lowlevel.checkpoint()
            return bytes(32 << 10)

    world.containers.read_files = lambda *arguments, **options: nullcontext(Endless())
    with mock.patch("api.serve.Connection", wraps=Connection) as connections:
        async with serving(world.app, ServeConfig()) as server, await server.connect() as stream:
            await stream.send_all(encode_request("GET", f"/api/containers/{task_id}/files?path=/a", auth))
            left = 2 << 20
            while left > 0:
                left -= len(await stream.receive_some(65536)) or pytest.fail("the download has ended")
            assert 128 << 10 <= await wait_until_blocked(connections.call_args.args[4].socket) < 1 << 20


async def test_shutdown_finishes_requests_in_flight_and_accepts_no_new_ones(world: Any) -> None:
    auth = await world.login()
    go_on = trio.Event()

    async with serving(world.app) as server, await server.connect() as stream, await server.connect() as idle:
        world.cluster.read_barrier = go_on.wait
        await stream.send_all(encode_request("GET", "/api/apps?consistent=true", auth))
        await trio.sleep(0.1)
        server.shutdown.set()
        with trio.fail_after(2):
            assert await Reader(idle).to_end() == b""
            with pytest.raises(OSError, match=r"127\.0\.0\.1"):
                await server.connect()
            go_on.set()
            reader = Reader(stream)
            assert (await reader.answer())[0] == 200
            assert await reader.to_end() == b""


async def test_shutdown_ends_streams_with_a_reason(world: Any) -> None:
    auth = await world.login()
    async with serving(world.app) as server, await server.connect() as stream:
        reader = Reader(stream)
        await stream.send_all(encode_request("GET", "/api/stream/events", auth))
        with trio.fail_after(2):
            assert (await reader.head())[0] == 200
            await reader.until(b"id: e1.")
            server.shutdown.set()
            assert b"closed, going away" in await reader.to_end()


@pytest.mark.slow
async def test_a_connection_serves_more_than_1000_requests(world: Any) -> None:
    """hypercorn closes a connection after 1000 requests without announcing it to the client."""
    async with serving(world.app, ServeConfig()) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(60):
            for _ in range(11):
                await stream.send_all(encode_request("GET", "/api/nothing") * 100)
                for _ in range(100):
                    assert (await reader.answer())[0] == 404


async def test_a_request_is_cancelled_when_its_client_disconnects(world: Any) -> None:
    """Also while the request's body is unread and still arriving."""
    auth = await world.login()
    ended, reached = trio.Event(), trio.Event()

    async def barrier() -> None:
        reached.set()
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    world.cluster.read_barrier = barrier
    body = {"transfer-encoding": "chunked"}
    async with serving(world.app) as server:
        for headers, sent in ((auth, b""), ({**auth, **body}, b"4\r\nbody\r\n")):
            ended, reached = trio.Event(), trio.Event()
            stream = await server.connect()
            await stream.send_all(encode_request("GET", "/api/apps?consistent=true", headers) + sent)
            with trio.fail_after(5):
                await reached.wait()
                await trio.aclose_forcefully(stream)
                await ended.wait()


async def test_an_unread_body_is_discarded_after_the_response(world: Any) -> None:
    """The body is larger than the app's queue (10 messages)."""
    auth = await world.login()
    go_on = trio.Event()
    world.cluster.read_barrier = go_on.wait
    size = 4 * 1024 * 1024
    async with serving(world.app, ServeConfig()) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(20):
            await stream.send_all(
                encode_request("GET", "/api/apps?consistent=true", {**auth, "content-length": str(size)})
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stream.send_all, bytes(size))
                await trio.sleep(0.2)
                go_on.set()
                assert (await reader.answer())[0] == 200
            await stream.send_all(encode_request("GET", "/api/health"))
            assert (await reader.answer())[0] == 200


async def wait_until(condition: Any) -> None:
    with trio.fail_after(3):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.01)


async def test_disconnected_clients_leave_no_streams_open(world: Any) -> None:
    auth = await world.login()
    async with serving(world.app) as server:
        streams = []
        for i in range(20):
            stream = await server.connect()
            streams.append(stream)
            await stream.send_all(encode_request("GET", "/api/stream/events", auth))
            # Half of the clients pipeline a second request behind the endless stream.
            if i % 2:
                await stream.send_all(encode_request("GET", "/api/health"))
        await wait_until(lambda: world.app.closing.waiting == 20)
        for stream in streams:
            await trio.aclose_forcefully(stream)
        # The server does not read from clients that pipelined a request, so only a send shows that they are gone.
        await wait_until(lambda: world.app.closing.waiting <= 10)
        await world.deploy(replicas=3)
        await world.deploy("db", replicas=3)
        await wait_until(lambda: world.app.closing.waiting == 0)


@pytest.mark.slow
async def test_empty_binary_websocket_messages_are_accepted(world: Any) -> None:
    auth = await world.login()
    key = base64.b64encode(bytes(16)).decode()
    upgrade = {
        **auth,
        "upgrade": "websocket",
        "connection": "upgrade",
        "sec-websocket-key": key,
        "sec-websocket-version": "13",
    }
    async with serving(world.app) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(2):
            await stream.send_all(encode_request("GET", "/api/ws", upgrade))
            assert (await reader.head())[0] == 101
            for _ in range(50):
                await stream.send_all(b"\x82\x80\x00\x00\x00\x00")
            await world.deploy(replicas=1, running=False)
            assert b"app_created" in await reader.until(b'"id"')
            server.shutdown.set()
            rest = await reader.to_end()
            assert b"\x03\xe9the server is shutting down" in rest


async def test_a_refused_websocket_gets_a_response_and_its_connection_is_closed(make_world: Any) -> None:
    """The client may already treat the connection as a WebSocket, so it cannot carry another request."""
    world = make_world(requests_per_ip_per_minute=5)
    upgrade = {"upgrade": "websocket", "connection": "Upgrade"}
    upgrade |= {"sec-websocket-version": "13", "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA=="}
    async with serving(world.app) as server, await server.connect() as stream:
        reader = Reader(stream)
        with trio.fail_after(5):
            await stream.send_all(
                encode_request("GET", "/api/ws", {**upgrade, "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA=="})
            )
            status, headers = await reader.head()
            assert (status, headers["connection"], headers["x-ratelimit-remaining"]) == (401, "close", "4")
            assert b'"code":"authentication_failed"' in await reader.to_end()


async def test_a_small_response_is_sent_in_one_write(world: Any) -> None:
    """Head and body arrive in one packet."""
    async with serving(world.app) as server, await server.connect() as stream:
        with trio.fail_after(5):
            await stream.send_all(encode_request("GET", "/api/health"))
            first = await stream.receive_some()
            assert first.startswith(b"HTTP/1.1 200")
            assert first.endswith(b"}")


@pytest.mark.parametrize("kind", ["request", "upload", "websocket"])
async def test_a_request_that_the_exit_of_the_daemon_cancels_gets_a_json_503(world: Any, kind: str) -> None:
    """A removed node, or one whose Raft log has failed, exits without a grace period."""
    arrived = trio.Event()

    async def hang(*arguments: Any) -> None:
        arrived.set()
        await trio.sleep_forever()

    upgrade = {"upgrade": "websocket", "connection": "Upgrade"}
    upgrade |= {"sec-websocket-version": "13", "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA=="}
    requests = {
        "request": encode_request("GET", "/api/apps"),
        "upload": encode_request("POST", "/api/deploy", {"content-length": "10"}),
        "websocket": encode_request("GET", "/api/ws", upgrade),
    }
    with mock.patch.object(type(world.app), "__call__", hang), trio.fail_after(5):
        async with trio.open_nursery() as daemon:
            (address,) = await daemon.start(partial(serve, world.app, bind=[("127.0.0.1", 0)], shutdown=trio.Event()))
            stream = await trio.open_tcp_stream(*address)
            await stream.send_all(requests[kind])
            await arrived.wait()
            daemon.cancel_scope.cancel()
        async with stream:
            reader = Reader(stream)
            status, headers = await reader.head()
            assert (status, headers["content-type"], headers["retry-after"]) == (503, JSON, "1")
            error = json.loads(await reader.to_end())["error"]
    assert (error["code"], "shutting down" in error["message"]) == ("unavailable", True)


async def test_data_that_is_sent_while_the_connection_closes_is_dropped() -> None:
    """Both ends of a WebSocket may close it at once. Trio orders the two tasks randomly, hence the repetitions."""
    for _ in range(100):
        ours, theirs = trio.socket.socketpair()
        with ours, theirs:
            limits = mock.Mock(send_timeout_s=5)
            connection = Connection(mock.Mock(), mock.Mock(), mock.Mock(), limits, trio.SocketStream(ours), None)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(connection._send_bytes, b"close")
                nursery.start_soon(connection._close_sending_side)
            assert await theirs.recv(10) in (b"", b"close")

"""Tests the connection pool: only clean connections are reused, and none is leaked."""

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from hivemind.client.pinning import API_NAME
from runtime.engine.docker_api import Docker, DockerConnectionError
from runtime.engine.docker_api.connection_pool import MAX_IDLE_CONNECTIONS, MAX_IDLE_S, ConnectionPool
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream, connect
from tests.runtime.engine.docker_api.test_chunked_body import chunked, splits
from tests.support.scripted_stream import ScriptedStream
from tests.support.tls_servers import make_ca, server_context

HOST = {"Host": "engine"}
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
RESPONSES = {
    b"/ok": OK,
    b"/empty": b"HTTP/1.1 204 No Content\r\n\r\n",
    b"/chunked": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunked([b"{", b"}"]),
    b"/last": b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}",
    b"/surplus": OK + b"HTTP/1.1 500 Stray\r\n\r\n",
    b"/half": OK[:-1],
    b"/silent": b"",
    b"/refused": b"HTTP/1.1 413 Too Large\r\nContent-Length: 2\r\n\r\nno",
    b"/upgrade": b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nfirst",
}


class Server:
    """Responds by `RESPONSES`. `streams` has all connections that it has accepted, `open` those that have not ended."""

    def __init__(self) -> None:
        self.streams: list[trio.abc.Stream] = []
        self.open: set[trio.abc.Stream] = set()
        self.now_s = 0.0
        self._ended = trio.Event()

    async def serve(self, stream: trio.abc.Stream) -> None:
        self.streams.append(stream)
        self.open.add(stream)
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while request := await stream.receive_some():
                path = request.split()[1].removeprefix(b"/v1.53")
                await stream.send_all(RESPONSES[path])
                if path == b"/upgrade":
                    await stream.send_all(b"".join([data async for data in stream]).upper())
                if path in (b"/refused", b"/upgrade"):
                    break
        self.open.remove(stream)
        self._ended.set()

    async def wait_for_open(self, count: int) -> None:
        while len(self.open) != count:
            self._ended = trio.Event()
            await self._ended.wait()


@asynccontextmanager
async def run_server(folder: Path) -> AsyncIterator[tuple[Server, ConnectionPool]]:
    server, path, socket = Server(), str(folder / "engine.sock"), trio.socket.socket(trio.socket.AF_UNIX)
    await socket.bind(path)
    socket.listen()
    pool = ConnectionPool(partial(connect, path), lambda: server.now_s)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_listeners, server.serve, [trio.SocketListener(socket)])
            yield server, pool
            await pool.aclose()
            await server.wait_for_open(0)
            nursery.cancel_scope.cancel()


async def get(pool: ConnectionPool, path: str, **options: object) -> bytes:
    answer = await pool.send("GET", path, HOST, **options)
    await answer.read()
    return answer.body


async def test_complete_responses_share_a_connection(tmp_path: Path) -> None:
    async with run_server(tmp_path) as (server, pool):
        assert [await get(pool, path) for path in ("/ok", "/empty", "/chunked", "/ok")] == [b"{}", b"", b"{}", b"{}"]
        assert len(server.streams) == 1


async def leave_unread(server: Server, pool: ConnectionPool) -> None:
    await (await pool.send("GET", "/half", HOST)).aclose()


async def read_raw(server: Server, pool: ConnectionPool) -> None:
    answer = await pool.send("GET", "/chunked", HOST)
    assert b"".join([chunk async for chunk in answer.chunks(raw=True)]) == b"{}"
    await answer.aclose()


async def time_out(path: str, server: Server, pool: ConnectionPool) -> None:
    with pytest.raises(BrokenConnection, match=r"nothing arrived for 0\.01 s"):
        await get(pool, path, timeout_s=0.01)


async def cancel(path: str, server: Server, pool: ConnectionPool) -> None:
    with trio.move_on_after(0.01):
        await get(pool, path)


async def close_at_the_engine(server: Server, pool: ConnectionPool) -> None:
    await server.streams[0].aclose()


async def let_expire(server: Server, pool: ConnectionPool) -> None:
    server.now_s += MAX_IDLE_S + 1


async def fail_in_the_body(server: Server, pool: ConnectionPool) -> None:
    async def fail() -> AsyncIterator[bytes]:
        raise FileNotFoundError("the source")
        yield b""

    with pytest.raises(FileNotFoundError, match="the source"):
        await pool.send("PUT", "/silent", {**HOST, "Transfer-Encoding": "chunked"}, fail())


SPOILERS = {
    "unread": leave_unread,
    "raw": read_raw,
    "no head": partial(time_out, "/silent"),
    "no body": partial(time_out, "/half"),
    "cancelled in the head": partial(cancel, "/silent"),
    "cancelled in the body": partial(cancel, "/half"),
    "closed by the engine": close_at_the_engine,
    "expired": let_expire,
    "failed body": fail_in_the_body,
    "last": lambda server, pool: get(pool, "/last"),
    "surplus": lambda server, pool: get(pool, "/surplus"),
}


@pytest.mark.parametrize("spoil", SPOILERS.values(), ids=SPOILERS)
async def test_a_broken_connection_is_closed_and_replaced(
    tmp_path: Path, spoil: Callable[[Server, ConnectionPool], Awaitable[object]]
) -> None:
    """Otherwise the next request could get the answer to an earlier one."""
    async with run_server(tmp_path) as (server, pool):
        await get(pool, "/ok")
        await spoil(server, pool)
        assert await get(pool, "/ok") == b"{}"
        await server.wait_for_open(1)
        assert len(server.streams) == 2
        assert server.open == {server.streams[1]}


async def test_a_ping_has_a_connection_of_its_own(tmp_path: Path) -> None:
    async with run_server(tmp_path) as (server, pool):
        await get(pool, "/ok")
        await get(pool, "/ok", own_connection=True)
        await server.wait_for_open(1)
        assert len(server.streams) == 2
        assert server.open == {server.streams[0]}


async def test_closing_a_response_twice_does_not_affect_the_next_request(tmp_path: Path) -> None:
    async with run_server(tmp_path) as (server, pool):
        first = await pool.send("GET", "/ok", HOST)
        await first.read()
        await pool.send("GET", "/half", HOST)
        await first.aclose()
        assert await get(pool, "/ok") == b"{}"
        assert len(server.streams) == 2


async def test_the_number_of_idle_connections_is_limited(tmp_path: Path) -> None:
    async with run_server(tmp_path) as (server, pool):
        for answer in [await pool.send("GET", "/ok", HOST) for _ in range(MAX_IDLE_CONNECTIONS + 3)]:
            await answer.read()
        await server.wait_for_open(MAX_IDLE_CONNECTIONS)
        await get(pool, "/ok")
        assert len(server.streams) == MAX_IDLE_CONNECTIONS + 3


async def test_an_error_response_is_read_although_the_body_cannot_be_sent(tmp_path: Path) -> None:
    closed = []

    async def endless() -> AsyncIterator[bytes]:
        try:
            while True:
                yield bytes(65536)
        finally:
            closed.append(True)

    async with run_server(tmp_path) as (_, pool):
        answer = await pool.send("PUT", "/refused", {**HOST, "Transfer-Encoding": "chunked"}, endless())
        await answer.read()
        assert (answer.status, answer.body, closed) == (413, b"no", [True])


async def test_an_upgraded_connection_keeps_bytes_received_with_the_headers(tmp_path: Path) -> None:
    async with run_server(tmp_path) as (_, pool):
        answer = await pool.send("GET", "/upgrade", {**HOST, "Connection": "Upgrade", "Upgrade": "tcp"})
        stream = answer.take_stream()
        await stream.write(b"second")
        await stream.write_eof()
        assert [await stream.read(size) for size in (2, 9, 9, 9)] == [b"fi", b"rst", b"SECOND", b""]


@settings(deadline=None, max_examples=30)
@given(st.sampled_from([b"/ok", b"/chunked"]), st.lists(st.integers(0, 100), max_size=8), st.integers(0, 100))
def test_a_response_is_complete_or_an_error(path: bytes, cuts: list[int], length: int) -> None:
    sent = b"HTTP/1.1 100 Continue\r\n\r\n" + RESPONSES[path]

    async def read(data: bytes) -> bytes:
        async def connect() -> NetworkStream:
            return NetworkStream(ScriptedStream(lambda request: splits(data, cuts)))

        return await get(ConnectionPool(connect), "/")

    assert trio.run(read, sent) == b"{}"
    with pytest.raises(BrokenConnection):
        trio.run(read, sent[: length % len(sent)])


async def test_an_engine_with_tls_is_verified(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ca, server = make_ca(), Server()
    monkeypatch.setitem(RESPONSES, b"/version", OK)
    context = server_context(tmp_path, ca, (API_NAME, "127.0.0.1"))
    trusting = ssl.create_default_context(cadata=ca.certificate_pem)
    async with trio.open_nursery() as nursery:
        serve = partial(trio.serve_ssl_over_tcp, server.serve, 0, context, host="127.0.0.1", https_compatible=True)
        (listener,) = await nursery.start(serve)
        port = listener.transport_listener.socket.getsockname()[1]
        async with Docker(f"tcp://127.0.0.1:{port}", ssl_context=trusting) as docker:
            assert [await docker.version() for _ in range(2)] == [{}, {}]
        assert len(server.streams) == 1
        async with Docker(f"https://127.0.0.1:{port}") as docker:
            with pytest.raises(DockerConnectionError, match="certificate"):
                await docker.version()
        nursery.cancel_scope.cancel()

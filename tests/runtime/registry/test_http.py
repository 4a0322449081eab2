"""Tests the registry's HTTP server, without an engine."""

import base64
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trio
import trio.testing

from runtime.registry.blob_readers import BlobUnavailable, LocalFileChunks
from runtime.registry.blob_store import BlobStore
from runtime.registry.blob_upload import IncomingBlob
from runtime.registry.cluster_store import Content
from runtime.registry.digests import compute_digest
from runtime.registry.distribution import DistributionApi
from runtime.registry.http import serve_connection
from runtime.registry.listener import RegistryListener
from runtime.registry.messages import RegistryRequest, RegistryResponse, error_response
from tests.consensus.making import founded_machine
from tests.runtime.peer_net import PeerNet
from tests.support.addresses import free_addresses

PORT = 4484


async def test_clients_that_try_tls_first_get_an_http_response(nursery: trio.Nursery) -> None:
    """As Docker with images in containerd does, which then goes on with HTTP."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def answer(request: RegistryRequest) -> RegistryResponse:
        return error_response(404, "NAME_UNKNOWN", "no")

    nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=answer), listeners)
    async with await trio.testing.open_stream_to_socket_listener(listeners[0]) as client:
        await client.send_all(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03")
        assert (await client.receive_some()).startswith(b"HTTP/1.1 400 ")


async def test_a_truncated_body_closes_only_its_connection(nursery: trio.Nursery) -> None:
    """As when all nodes that have a blob are lost while an engine pulls it."""
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def answer(request: RegistryRequest) -> RegistryResponse:
        return RegistryResponse(status=200, headers={"Content-Length": "9"}, body=body(request.path))

    @asynccontextmanager
    async def body(path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        if path == "/gone":
            raise BlobUnavailable("gone")
        yield pieces()

    async def pieces() -> AsyncIterator[bytes]:
        yield b"half"
        raise BlobUnavailable("gone")

    nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=answer), listeners)
    for path, expected in (("/gone", b"HTTP/1.1 503 "), ("/breaks", b"HTTP/1.1 200 ")):
        async with await trio.testing.open_stream_to_socket_listener(listeners[0]) as client:
            await client.send_all(f"GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".encode())
            received = b"".join([piece async for piece in client])
            assert received.startswith(expected)
    assert received.endswith(b"half")


async def test_files_are_sent_from_their_offset(nursery: trio.Nursery, tmp_path: Path) -> None:
    data = os.urandom(5_000_000)
    (tmp_path / "blob").write_bytes(data)
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def answer(request: RegistryRequest) -> RegistryResponse:
        first = int(request.path[1:])
        return RegistryResponse(status=200, headers={"Content-Length": str(len(data) - first)}, body=body(first))

    @asynccontextmanager
    async def body(first: int) -> AsyncIterator[AsyncIterator[bytes]]:
        with (tmp_path / "blob").open("rb") as file:
            yield LocalFileChunks(file, first)

    nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=answer), listeners)
    host, port = listeners[0].socket.getsockname()
    async with httpx2.AsyncClient(base_url=f"http://{host}:{port}", trust_env=False) as client:
        async with client.stream("GET", "/0"):
            pass  # It leaves before the end.
        for first in (0, 4_999_999, 1_234_567, len(data)):
            assert (await client.get(f"/{first}")).content == data[first:]


@pytest.mark.slow
async def test_large_uploads_arrive_intact_or_are_refused(nursery: trio.Nursery, tmp_path: Path) -> None:
    data, blobs, broken = os.urandom(3_500_000), BlobStore(tmp_path, lambda: 0.0), trio.Event()
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def answer(request: RegistryRequest) -> RegistryResponse:
        blob = IncomingBlob(blobs.begin(), None)
        try:
            await blob.write(request.body)
            await blob.commit(compute_digest(data))
        except OSError:
            broken.set()
            raise
        finally:
            await blob.discard()
        return error_response(404, "NAME_UNKNOWN", "stored")

    def chunk(part: bytes) -> bytes:
        return b"%x\r\n%b\r\n" % (len(part), part)

    nursery.start_soon(trio.serve_listeners, partial(serve_connection, handler=answer), listeners)
    head = b"PATCH /%d HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
    whole = b"".join(chunk(data[start : start + 32_768]) for start in range(0, len(data), 32_768)) + b"0\r\n\r\n"
    with trio.fail_after(60):
        async with await trio.testing.open_stream_to_socket_listener(listeners[0]) as client:
            plain = b"PATCH /3 HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % len(data) + data
            await client.send_all(head % 1 + whole + head % 2 + whole + plain)
            received = b""
            while received.count(b"stored") < 3:
                received += await client.receive_some()
        assert received.count(b"HTTP/1.1 404 ") == 3
        async with await trio.testing.open_stream_to_socket_listener(listeners[0]) as client:
            await client.send_all(head % 4 + whole[:2_000_000])
        await broken.wait()
    assert blobs.read(compute_digest(data)) == data


async def test_a_taken_port_does_not_delay_the_start(nursery: trio.Nursery, tmp_path: Path) -> None:
    unused: Any = None
    content = Content(
        folder=tmp_path, fsm=founded_machine(), proposer=unused, nodes=PeerNet(unused).channel("n1").nodes
    )
    address = free_addresses(1, (PORT,))[0]
    first, second = (RegistryListener(DistributionApi(content), bind=address, port=PORT) for _ in range(2))
    for each in (first, second):
        await nursery.start(each.run)
    assert (first.problem, second.problem.startswith("cannot listen")) == ("", True)


async def test_only_user_credentials_are_forwarded(nursery: trio.Nursery, tmp_path: Path) -> None:
    """Not that of the daemon's last run, which an engine may still have: it would count as a guessed password."""
    unused: Any = None
    content = Content(
        folder=tmp_path, fsm=founded_machine(), proposer=unused, nodes=PeerNet(unused).channel("n1").nodes
    )
    address, asked = free_addresses(1, (PORT,))[0], list[str]()
    door = RegistryListener(DistributionApi(content), bind=address, port=PORT)
    await nursery.start(door.run)

    async def answer_user(request: RegistryRequest, address: str) -> RegistryResponse:
        asked.append(request.headers["authorization"])
        return error_response(403, "DENIED", "no")

    door.answer_user = answer_user
    async with httpx2.AsyncClient(base_url=f"http://{door.address}", trust_env=False) as client:
        logins = [None, (door.login.username, "old"), (door.login.username, door.login.password), ("ann", "secret")]
        statuses = [(await client.get("/v2/", auth=login)).status_code for login in logins]
    assert statuses == [401, 401, 200, 403]
    assert asked == ["Basic " + base64.b64encode(b"ann:secret").decode()]

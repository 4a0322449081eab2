"""Tests that the lightweight CLI client sends the same requests and parses the same responses as `Client`."""

import gzip
import re
import socket
import threading
import types
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import trio

from hivemind.client import ApiError, Client, ServerUnreachable
from hivemind.client.multiplexed import CONTENT_TYPE
from hivemind.client.plain import PlainClient, finished, is_plain
from tests.support.addresses import refusing_server

GOOD = b'{"success": true, "data": {"a": "\xc3\xbc"}}'
BAD = b'{"success": false, "error": {"code": "not_found", "message": "no"}}'
FRAME = b"\x02\x00\x00\x00\x00\x00\x00\x03out"


def make_raw_response(status: str = "200 OK", body: bytes = GOOD, *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + body


CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n" % (len(GOOD), GOOD)
BROKEN = b""
CLOSED = make_raw_response("200 OK", GOOD, "Connection: close")


class Server:
    """Sends the answers in turn, and closes the connection after those that are empty or say so."""

    def __init__(self, *answers: bytes) -> None:
        self._answers = list(answers)
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._socket.getsockname()[1]}"
        self.requests: list[bytes] = []
        self.connections = 0
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while self._answers:
            connection, _ = self._socket.accept()
            self.connections += 1
            with connection:
                while self._answers and (request := _read(connection)):
                    self.requests.append(request)
                    sent = self._answers.pop(0)
                    connection.sendall(sent)
                    if not sent or b"Connection: close" in sent:
                        break
        self._socket.close()

    def seen(self) -> list[tuple[str, dict[str, str], bytes]]:
        """The requests without what names the client's library, and with the keys of writes by their order."""
        keys: list[str] = []
        found = []
        for request in self.requests:
            head, _, body = request.partition(b"\r\n\r\n")
            first, *lines = head.decode().split("\r\n")
            headers = dict(line.lower().split(": ", 1) for line in lines)
            for name in ("user-agent", "accept-encoding", "connection", "host"):
                headers.pop(name, None)
            if (key := headers.get("idempotency-key")) is not None:
                keys += [] if key in keys else [key]
                headers["idempotency-key"] = str(keys.index(key))
            found.append((first, headers, body))
        return found


def _read(connection: socket.socket) -> bytes:
    data = b""
    while (end := data.find(b"\r\n\r\n")) < 0:
        if not (piece := connection.recv(65536)):
            return b""
        data += piece
    length = re.search(rb"(?i)content-length: (\d+)", data[:end])
    while length and len(data) < end + 4 + int(length[1]):
        data += connection.recv(65536)
    return data


def run_with_plain_client(work: Callable[[Any], Any], *servers: str, **settings: Any) -> Any:
    with PlainClient(*servers, **settings) as client:
        return finished(work(client))


def run_with_async_client(work: Callable[[Any], Any], *servers: str, **settings: Any) -> Any:
    async def main() -> Any:
        async with Client(*servers, **settings) as client:
            return await work(client)

    return trio.run(main)


async def get_twice(client: Any) -> Any:
    return await client.get("/apps", limit=3, deep=True), await client.get("/apps/web")


async def post_deploy(client: Any) -> Any:
    return await client.post("/deploy", {"name": "ü"})


async def odd_path(client: Any) -> Any:
    return await client.get("/nodes/a b%2Fü/labels?x=1&y=[a]", z="a b")


async def read_logs(client: Any) -> Any:
    async with client.output("/apps/web/logs", tail=3) as pieces:
        return [piece async for piece in pieces]


async def get_metrics(client: Any) -> Any:
    return await client.raw("GET", "/metrics")


CASES: dict[str, tuple[Callable[[Any], Any], tuple[bytes, ...]]] = {
    "one connection for several requests": (get_twice, (make_raw_response(), CHUNKED)),
    "closed after each answer": (get_twice, (CLOSED, CLOSED)),
    "compressed": (get_metrics, (make_raw_response("200 OK", gzip.compress(GOOD), "Content-Encoding: gzip"),)),
    "an interim answer": (get_metrics, (b"HTTP/1.1 102 Processing\r\n\r\n" + make_raw_response(),)),
    "a write that is repeated": (
        post_deploy,
        (BROKEN, make_raw_response("503 Busy", BAD), make_raw_response("429 Later", BAD), make_raw_response()),
    ),
    "a path as typed": (odd_path, (make_raw_response(),)),
    "refused": (post_deploy, (make_raw_response("404 Not Found", BAD),)),
    "not JSON": (post_deploy, (make_raw_response("500 Error", b"<html>"),)),
    "output of containers": (read_logs, (make_raw_response("200 OK", FRAME, f"Content-Type: {CONTENT_TYPE}"),)),
    "output of older nodes": (read_logs, (make_raw_response("200 OK", b"out", "Content-Type: text/plain"),)),
    "output when the server is less busy": (
        read_logs,
        (
            make_raw_response("429 Later", BAD),
            make_raw_response("503 Busy", BAD),
            make_raw_response("200 OK", FRAME, f"Content-Type: {CONTENT_TYPE}"),
        ),
    ),
    "refused output": (read_logs, (make_raw_response("404 Not Found", BAD),)),
}


@pytest.mark.parametrize("case", CASES)
def test_plain_and_httpx_clients_behave_the_same(case: str) -> None:
    work, answers = CASES[case]
    results = []
    for run in (run_with_async_client, run_with_plain_client):
        server = Server(*answers)
        try:
            found = run(work, server.url, namespace="shop")
        except ApiError as error:
            found = (error.status, error.code, error.message)
        results.append((found, server.seen(), server.connections))
    assert results[0] == results[1]


def test_requests_fail_over_from_an_unreachable_server() -> None:
    server = Server(make_raw_response())
    with refusing_server() as gone:
        url = f"http://{gone}"
        assert run_with_plain_client(get_metrics, url, server.url) == GOOD.decode()
        with pytest.raises(ServerUnreachable, match=f"{url}: all attempts to connect to .* failed"):
            run_with_plain_client(get_metrics, url)


@pytest.mark.parametrize("run", [run_with_async_client, run_with_plain_client])
def test_a_server_with_tls_closes_the_connection(run: Callable[..., Any]) -> None:
    with pytest.raises(ServerUnreachable, match=r"without sending a response\. Does it use TLS\?"):
        run(read_logs, Server(BROKEN).url, retry_for_s=0)


@pytest.fixture
def _no_proxies(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in ("http_proxy", "https_proxy", "all_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    return iter(())


@pytest.mark.usefixtures("_no_proxies")
def test_where_proxies_are_set_httpx_sends_the_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    assert is_plain(["http://a:1", "http://[::1]:1"])
    assert not is_plain(["http://user:password@a:1"])
    monkeypatch.setenv("NO_PROXY", "b")
    assert is_plain(["http://a:1"])
    monkeypatch.setenv("ALL_PROXY", "socks5://p")
    assert not is_plain(["http://a:1"])


def test_a_coroutine_that_waits_for_an_event_loop_is_refused() -> None:
    @types.coroutine
    def waits() -> Iterator[None]:
        yield

    async def work() -> None:
        await waits()

    with pytest.raises(RuntimeError, match="event loop"):
        finished(work())

"""Tests that user-supplied URLs cannot reach the node itself (SSRF protection)."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address, ip_network

import httpx2
import pytest

from runtime.ssrf_protection import UserUrlGuard, is_allowed_address, own_addresses
from tests.support.addresses import free_port


@pytest.mark.parametrize(
    ("address", "allowed", "expected"),
    [
        ("192.0.2.7", [], True),
        ("10.0.0.6", [], True),
        ("10.0.0.5", [], False),
        ("10.0.0.5", ["10.0.0.0/24"], True),
        ("::ffff:10.0.0.5", [], False),
        ("127.0.0.1", [], False),
        ("127.0.0.1", ["127.0.0.0/8"], True),
        ("127.0.0.1", ["::1"], False),
        ("::ffff:127.0.0.1", [], False),
        ("169.254.169.254", [], False),
        ("fe80::1", [], False),
        ("0.0.0.0", [], False),
        ("::", [], False),
        ("2001:db8::1", [], True),
    ],
)
def test_urls_may_reach_only_permitted_addresses(address: str, allowed: list[str], expected: bool) -> None:
    own = {ip_address("10.0.0.5")}
    assert is_allowed_address(ip_address(address), own, map(ip_network, allowed)) is expected


def test_local_addresses_are_recognized() -> None:
    assert ip_address("127.0.0.1") in own_addresses()


@pytest.fixture
def server_port() -> Iterator[int]:
    """A server at 127.0.0.1 and 127.0.0.2. It answers with the Host header, and redirects from /away to 127.0.0.2."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(302 if self.path == "/away" else 200)
            self.send_header("Location", f"http://127.0.0.2:{self.server.server_port}/")
            self.end_headers()
            self.wfile.write(self.headers["Host"].encode())

        def log_message(self, format: str, *args: object) -> None:
            pass

    with (
        ThreadingHTTPServer(("127.0.0.1", free_port()), Handler) as one,
        ThreadingHTTPServer(("127.0.0.2", one.server_port), Handler) as other,
    ):
        for server in (one, other):
            threading.Thread(target=server.serve_forever, daemon=True).start()
        yield one.server_port
        one.shutdown()
        other.shutdown()


@pytest.mark.slow
async def test_redirects_are_checked_too(server_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "all_proxy", "HTTP_PROXY", "ALL_PROXY"):
        monkeypatch.delenv(name, raising=False)
    async with UserUrlGuard([ip_network("127.0.0.1")]).client(timeout_s=5, follow_redirects=True) as client:
        assert (await client.get(f"http://localhost:{server_port}/")).text == f"localhost:{server_port}"
        with pytest.raises(httpx2.ConnectError, match=r"may not lead to the node itself or its link \(127\.0\.0\.2\)"):
            await client.get(f"http://localhost:{server_port}/away")
    async with UserUrlGuard([ip_network("127.0.0.0/8")]).client(timeout_s=5, follow_redirects=True) as client:
        assert (await client.get(f"http://localhost:{server_port}/away")).text == f"127.0.0.2:{server_port}"

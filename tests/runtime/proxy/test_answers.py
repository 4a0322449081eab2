"""Tests route options as clients and replicas observe them, with one real HAProxy."""

import json
import socket
import ssl
import subprocess
import threading
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import httpx2
import pytest
from h2.connection import H2Connection
from h2.events import DataReceived, ResponseReceived, StreamEnded

from consensus.model.http_route import Redirect
from runtime.proxy.config import CONNECT_TIMEOUT_S, STICKY_COOKIE, BasicAuthAccess
from runtime.proxy.haproxy import find_haproxy_binary
from runtime.proxy.htpasswd import parse_users
from tests.runtime.proxy.test_config import compiled, target
from tests.support.addresses import free_addresses
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.haproxy
HTTP, HTTPS = 8001, 8002
HOST = "shop.example.com"
_USERS = b"ann:$2y$05$T2EUmG9c4h7KxLQUhAaKCuLRU6TDrUKY52dmt7cvp7UKAcjkGl10y"


class Replica(BaseHTTPRequestHandler):
    """Answers with its port, and the path and headers that it got; `/socket` becomes an echo."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        if self.headers.get("upgrade"):
            self.send_response(101)
            self.send_header("connection", "upgrade")
            self.send_header("upgrade", "websocket")
            self.send_header("sec-websocket-accept", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")
            self.end_headers()
            while data := self.connection.recv(1000):
                self.connection.sendall(data.upper())
            self.close_connection = True
            return
        self.rfile.read(int(self.headers.get("content-length") or 0))
        if self.headers.get("transfer-encoding"):
            while size := int(self.rfile.readline() or b"0", 16):
                self.rfile.read(size + len("\r\n"))
            self.rfile.readline()
        port = self.server.server_address[1]
        body = json.dumps({"port": port, "path": self.path, **{k.lower(): v for k, v in self.headers.items()}}).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def handle(self) -> None:
        with suppress(ConnectionResetError):
            super().handle()

    def log_message(self, format: str, *arguments: Any) -> None:
        """Nothing: tests see the answers."""


@pytest.fixture(scope="module")
def proxy_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Where HAProxy listens."""
    folder = tmp_path_factory.mktemp("proxy")
    (own,) = free_addresses(1, (HTTP, HTTPS))
    servers = [ThreadingHTTPServer(("127.0.0.1", 0), Replica) for _ in range(2)]
    ports = tuple(int(server.server_address[1]) for server in servers)
    for server in servers:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    shop = target(tls="auto", ports=ports, keep_http=True)
    staff = target(path="/staff", basic_auth="users", ports=ports)
    targets = [
        shop,
        staff,
        target(path="/api", strip_path=True, max_body="10", ports=ports),
        target(path="/sticky", sticky=True, ports=ports),
        target("live", path="/live", sticky=True, ports=ports),
        target(path="/far", allow_from=("192.0.2.0/24",), ports=ports),
        target(path="/health", exact=True, redirect="https://status.example.com"),
        target(domain="old.example.com", redirect="https://new.example.com/shop"),
        target(domain="old.example.com", exact=True, redirect="https://new.example.com/50%25'off"),
        target(
            path="/sale",
            redirect=Redirect(to="https://new.example.com/%25'$x?a=1&b=%20#c", status=301, keep_path=False),
        ),
        target(path="/closed", redirect=Redirect(to="https://new.example.com", status=302, keep_path=False)),
        target(path="/moved", redirect=Redirect(to="https://new.example.com", status=307)),
        target(domain="secure.example.com", tls="auto", ports=ports),
        target(domain="*.example.org", ports=ports),
    ]
    bundle = self_signed(HOST)
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    config = compiled(
        *targets,
        folder=folder,
        addresses=(own,),
        served={shop.name: "own.pem", targets[-2].name: "own.pem"},
        access={staff.name: BasicAuthAccess(parse_users(_USERS))},
        trusted_proxies=("127.0.0.9",),
    )
    for name, content in config.files.items():
        (folder / name).write_text(content)
    (folder / "haproxy.cfg").write_text(config.text)
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen([find_haproxy_binary(), "-db", "-f", folder / "haproxy.cfg"], stdout=log, stderr=log)
    try:
        wait_until(lambda: _is_listening(own), 60, lambda: (folder / "log").read_text())
        yield own
    finally:
        process.kill()
        process.wait()
        for server in servers:
            server.shutdown()
            server.server_close()


def _is_listening(address: str) -> bool:
    try:
        socket.create_connection((address, HTTP), CONNECT_TIMEOUT_S).close()
    except OSError:
        return False
    return True


def send_request(
    address: str,
    path: str = "/",
    host: str = HOST,
    *,
    client: str = "127.0.0.8",
    body: bytes | None = None,
    **headers: str,
) -> httpx2.Response:
    given = {"host": host, **{name.replace("_", "-"): value for name, value in headers.items()}}
    with httpx2.Client(timeout=30, transport=httpx2.HTTPTransport(local_address=client)) as session:
        return session.request(
            "GET" if body is None else "POST", f"http://{address}:{HTTP}{path}", headers=given, content=body
        )


@pytest.mark.parametrize(
    ("client", "given", "seen"),
    [
        ("127.0.0.8", "198.51.100.1", "127.0.0.8"),
        ("127.0.0.9", "198.51.100.1", "198.51.100.1, 127.0.0.9"),
        ("127.0.0.9", "10.9.9.9, 198.51.100.1", "10.9.9.9, 198.51.100.1, 127.0.0.9"),
    ],
)
def test_replicas_get_the_address_of_the_client(proxy_address: str, client: str, given: str, seen: str) -> None:
    """Only a trusted proxy may name another one."""
    got: Mapping[str, str] = send_request(
        proxy_address, client=client, x_forwarded_for=given, x_real_ip="10.8.8.8"
    ).json()
    assert got["x-forwarded-for"] == seen
    assert got["x-real-ip"] == seen.split(", ")[-2 if "," in seen else 0]
    assert (got["x-forwarded-proto"], got["x-forwarded-host"], got["host"]) == ("http", HOST, HOST)


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/staff", 401),
        ("/staff/x", 401),
        ("/staffed", 200),
        ("/%73taff", 401),
        ("//staff", 401),
        ("/x/../staff", 400),
        ("/x/%2e%2e/staff", 400),
        ("/far", 403),
        ("/health", 308),
        ("/%68ealth?q", 308),
        ("/health/", 200),
        ("/health/x", 200),
        ("/health/.", 400),
        ("/.well-known/x", 200),
    ],
)
def test_no_path_encoding_bypasses_the_route_rules(proxy_address: str, path: str, status: int) -> None:
    with socket.create_connection((proxy_address, HTTP)) as client:
        client.sendall(f"GET {path} HTTP/1.1\r\nhost: {HOST}\r\nconnection: close\r\n\r\n".encode())
        assert client.recv(12).decode().split()[1] == str(status)


def test_basic_auth_checks_the_password(proxy_address: str) -> None:
    def status(password: str) -> int:
        return send_request(
            proxy_address, "/staff", authorization=f"Basic {b64encode(f'ann:{password}'.encode()).decode()}"
        ).status_code

    assert [status("wrong"), status("secret"), status("wrong"), status("secret")] == [401, 200, 401, 200]


def test_path_body_and_redirect_rules_apply(proxy_address: str) -> None:
    got = send_request(proxy_address, "/api/v1?q=1").json()
    assert (got["path"], got["x-forwarded-prefix"]) == ("/v1?q=1", "/api")
    assert send_request(proxy_address, "/api").json()["path"] == "/"
    assert send_request(proxy_address, "/api", body=b"0123456789").status_code == 200
    assert send_request(proxy_address, "/api", body=b"0123456789a").status_code == 413
    moved = send_request(proxy_address, "/cart?id=7", "old.example.com")
    assert (moved.status_code, moved.headers["location"]) == (308, "https://new.example.com/shop/cart?id=7")
    moved = send_request(proxy_address, "/?id=7", "old.example.com")
    assert moved.headers["location"] == "https://new.example.com/50%25'off?id=7"
    for path, status, place in (
        ("/sale/shoes?id=7", 301, "https://new.example.com/%25'$x?a=1&b=%20#c"),
        ("/closed/shoes?id=7", 302, "https://new.example.com"),
        ("/moved/shoes?id=7", 307, "https://new.example.com/moved/shoes?id=7"),
    ):
        moved = send_request(proxy_address, path)
        assert (moved.status_code, moved.headers["location"]) == (status, place)
    # A client that names no port has come through a load balancer.
    for port, other in (("", ""), (f":{HTTP}", f":{HTTPS}")):
        moved = send_request(proxy_address, "/cart?id=7", f"Secure.Example.com.{port}")
        assert (moved.status_code, moved.headers["location"]) == (308, f"https://secure.example.com{other}/cart?id=7")
    assert send_request(proxy_address, "/", "a.example.org").status_code == 200
    assert send_request(proxy_address, "/", "b.a.example.org").status_code == 404
    assert send_request(proxy_address, "/", "unknown.example.com").status_code == 404


@pytest.mark.parametrize(("size", "status"), [(0, 200), (10, 200), (11, 413), (1_000_000, 413)])
def test_the_body_limit_applies_without_a_content_length(proxy_address: str, size: int, status: int) -> None:
    """As `git push` sends them."""
    chunk = f"{size:x}\r\n".encode() + size * b"x" + b"\r\n0\r\n\r\n" if size else b"0\r\n\r\n"
    with socket.create_connection((proxy_address, HTTP), timeout=60) as client:
        with suppress(ConnectionError):
            client.sendall(f"POST /api HTTP/1.1\r\nhost: {HOST}\r\ntransfer-encoding: chunked\r\n\r\n".encode() + chunk)
        assert client.recv(12).decode().split()[1] == str(status)


def test_a_sticky_cookie_pins_a_client_to_its_replica(proxy_address: str) -> None:
    assert len({send_request(proxy_address, "/other").json()["port"] for _ in range(6)}) == 2
    first = send_request(proxy_address, "/sticky")
    cookie = first.headers["set-cookie"].partition(";")[0]
    assert cookie.startswith(STICKY_COOKIE)
    later = [send_request(proxy_address, "/sticky", cookie=cookie) for _ in range(6)]
    assert {each.json()["port"] for each in later} == {first.json()["port"]}
    assert "set-cookie" not in later[0].headers


@pytest.mark.parametrize("secure", [False, True])
def test_websockets_are_proxied(proxy_address: str, secure: bool) -> None:
    with _open_tls_connection(proxy_address, secure=secure, protocols=["http/1.1"]) as client:
        headers = f"host: {HOST}\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n"
        # The example of RFC 6455, §1.3.
        key = "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
        client.sendall(f"GET /socket HTTP/1.1\r\n{headers}{key}\r\n".encode())
        head = b""
        while b"\r\n\r\n" not in head:
            head += client.recv(1000)
        assert head.startswith(b"HTTP/1.1 101")
        client.sendall(b"hello")
        assert client.recv(5) == b"HELLO"


def test_clients_may_speak_http_2(proxy_address: str) -> None:
    with _open_tls_connection(proxy_address, secure=True, protocols=["h2"]) as client:
        connection = H2Connection()
        connection.initiate_connection()
        headers = {":method": "GET", ":path": "/two", ":scheme": "https", ":authority": HOST}
        connection.send_headers(1, list(headers.items()), end_stream=True)
        events: list[object] = []
        while not any(isinstance(event, StreamEnded) for event in events):
            client.sendall(connection.data_to_send())
            events += connection.receive_data(client.recv(65536))
    assert any(isinstance(event, ResponseReceived) for event in events)
    got = json.loads(b"".join(event.data for event in events if isinstance(event, DataReceived)))
    assert (got["path"], got["x-forwarded-proto"]) == ("/two", "https")


def _open_tls_connection(address: str, *, secure: bool, protocols: list[str]) -> socket.socket:
    client = socket.create_connection((address, HTTPS if secure else HTTP), timeout=60)
    if not secure:
        return client
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(protocols)
    return context.wrap_socket(client, server_hostname=HOST)


def test_two_sticky_apps_share_a_domain(proxy_address):
    with httpx2.Client(base_url=f"http://{proxy_address}:{HTTP}", headers={"host": HOST}, trust_env=False) as browser:
        reached = {(path, browser.get(path).json()["port"]) for path in ("/sticky", "/live") * 4}
    assert len(reached) == 2


def test_the_sticky_cookie_of_earlier_versions_is_still_accepted(proxy_address):
    assert (
        len(
            {
                send_request(proxy_address, "/sticky", cookie=f"{STICKY_COOKIE}=web.1.0a").json()["port"]
                for _ in range(4)
            }
        )
        == 1
    )

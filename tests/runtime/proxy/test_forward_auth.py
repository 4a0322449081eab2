"""Tests forward authentication in the real HAProxy: a request passes only after a 2xx from the auth server."""

import http.client
import json
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import httpx2
import pytest
from msgspec.structs import replace

from consensus.model.forward_auth import ForwardAuth
from consensus.model.route_login import RouteLogin
from runtime.network.routes import Backend
from runtime.proxy.auth_servers import ResolvedAuthServer
from tests.runtime.proxy.test_answers import HTTP, HTTPS
from tests.runtime.proxy.test_config import compiled, target
from tests.runtime.proxy.test_guards import proxy
from tests.support.addresses import free_port
from tests.support.certificates import self_signed
from tests.support.traefik import QuietHandler, serving

pytestmark = pytest.mark.haproxy
URL = "http://sso:9091/verify?a=%22"
END = "\r\nConnection: close\r\n\r\n"
RESPONSES = {
    "ok": f"200 OK\r\nRemote-User: ann\r\nX-Auth-Group: a\r\nX-Auth-Group: b\r\nOther: 1\r\nSet-Cookie: s=1; Path=/\r\n"
    f"Set-Cookie: t=2\r\nContent-Length: 2{END}ok",
    "anonymous": f"204 No Content{END}",
    "early": f"103 Early Hints\r\n\r\nHTTP/1.1 403 Forbidden\r\nContent-Length: 2{END}no",
    "away": f"302 Found\r\nLocation: https://sso.test/?rd=x\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\n"
    f"Content-Length: 0{END}",
    "relative": f"302 Found\r\nLocation: /login\r\nContent-Length: 0{END}",
    "unknown": f"401 Unauthorized\r\nWWW-Authenticate: Basic\r\nSet-Cookie: s=\r\nContent-Length: 3{END}who",
    "chunks": f"403 Forbidden\r\nTransfer-Encoding: chunked{END}2\r\nno\r\n5\r\n way\n\r\n0\r\n\r\n",
    "unsized": f"403 Forbidden{END}never",
    "page": f"403 Forbidden\r\nContent-Length: 50000{END}{'x' * 50_000}",
    "broken": f"500 Oops\r\nContent-Length: 0{END}",
    "huge": f"403 Forbidden\r\nContent-Length: 200000{END}{'x' * 200_000}",
    "garbage": "two hundred\r\n\r\n",
    "cut": "200 OK\r\nRemote-User: a",
    "tunnel": "101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n",
    "long": f"200 OK\r\nRemote-User: {'a' * 30_000}\r\nContent-Length: 0{END}",
}
"""What the server sends for a request with the header `Answer`."""
SETTINGS = {
    "traefik": {"response_headers": ("Remote-User", "X-Auth-*"), "cookies": ("s",)},
    "few": {"request_headers": ("Answer",), "method": "original", "keep_location": True},
    "nginx": {"style": "nginx", "cookies": ("*",)},
    "signin": {
        "style": "nginx",
        "cookies": ("*",),
        "signin": 'https://$host/"?rd=$scheme://$http_host$escaped_request_uri',
    },
}


class AuthServer(QuietHandler):
    """Notes each question in `asked`, as its method, path and headers."""

    asked = []  # noqa: RUF012

    def do_GET(self):
        self.asked.append((self.command, self.path, list_headers(self.headers)))
        self.wfile.write(f"HTTP/1.1 {RESPONSES[self.headers.get('answer', 'unknown')]}".encode())
        self.close_connection = True

    do_POST = do_GET


class App(QuietHandler):
    """Answers with the request."""

    def do_GET(self):
        size = len(self.rfile.read(int(self.headers.get("content-length", 0))))
        seen = {"path": self.path, "size": size, "headers": list_headers(self.headers)}
        self.answer(200, json.dumps(seen).encode(), **{"Backend": "app", "Set-Cookie": "own=1"})

    do_POST = do_GET


def list_headers(message):
    return {name.lower(): message.get_all(name) for name in message}


def make_protected_target(name, app_port, ports, *, route=None, **auth):
    login = RouteLogin(forward=ForwardAuth(**{"url": URL, **auth}))
    backends = tuple(Backend(f"sso.{i}.0a", "n1", 9091, "127.0.0.1", port) for i, port in enumerate(ports))
    own = target(name, ports=(app_port,), domain=f"{name}.test", login=login, **(route or {}))
    return replace(own, verifier=ResolvedAuthServer(backends=backends))


def send_request(server, host, answer, path="/", *, method="GET", body=None, headers=None):
    """Return the status, the headers and the body of the response."""
    with closing(http.client.HTTPConnection(*server, timeout=60)) as connection:
        connection.request(method, path, body, {"Host": f"{host}.test", "Answer": answer, **(headers or {})})
        response = connection.getresponse()
        return response.status, list_headers(response.headers), response.read()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with ExitStack() as stack:
        app, auth, closed = stack.enter_context(serving(App)), stack.enter_context(serving(AuthServer)), free_port()
        targets = [
            *(make_protected_target(name, app, [auth], **settings) for name, settings in SETTINGS.items()),
            make_protected_target("none", app, []),
            make_protected_target("down", app, [closed]),
            make_protected_target("half", app, [closed, auth]),
            make_protected_target(
                "own", app, [auth], url="https://$host/oauth2/auth", route={"path": "/a", "strip_path": True}
            ),
            make_protected_target("parts", app, [auth], route={"path": "/admin"}),
            target("parts", ports=(app,), domain="parts.test"),
        ]
        secure = make_protected_target("secure", app, [auth], route={"tls": "auto", "max_body": "1M"}, cookies=("*",))
        folder, bundle = tmp_path_factory.mktemp("site"), self_signed("secure.test")
        (folder / "own.pem").write_text(bundle.chain + bundle.key)
        yield stack.enter_context(proxy(folder, [*targets, secure], served={secure.name: "own.pem"})), HTTP


@pytest.mark.parametrize("host", SETTINGS)
def test_only_2xx_lets_a_request_pass(site, host):
    passed = {answer for answer in RESPONSES if "backend" in send_request(site, host, answer)[1]}
    assert passed == {"ok", "anonymous", "long"}


@pytest.mark.parametrize(
    ("host", "status"), [("none", 503), ("half", 200), pytest.param("down", 503, marks=pytest.mark.soak)]
)
def test_a_route_is_closed_while_no_auth_server_replica_responds(site, host, status):
    assert {send_request(site, host, "ok")[0] for _ in range(2 if host == "half" else 1)} == {status}


def test_the_auth_server_gets_the_forwarded_headers_and_no_body(site):
    forged = dict.fromkeys(("X-Forwarded-Uri", "X_Forwarded_Host", "X-Original-URL", "X-Hivemind-Verifier"), "forged")
    headers = {**forged, "Cookie": "s=1", "Authorization": "Bearer a, b"}
    _, _, body = send_request(site, "traefik", "ok", "/a%20b?c=d", method="POST", body=b"x" * 300_000, headers=headers)
    assert json.loads(body)["size"] == 300_000
    method, path, asked = AuthServer.asked[-1]
    assert (method, path) == ("GET", "/verify?a=%22")
    assert "forged" not in str(asked)
    assert "content-length" not in asked
    expected = {
        "host": ["sso:9091"],
        "cookie": ["s=1"],
        "authorization": ["Bearer a, b"],
        "x-forwarded-method": ["POST"],
        "x-forwarded-proto": ["http"],
        "x-forwarded-host": ["traefik.test"],
        "x-forwarded-uri": ["/a%20b?c=d"],
        "x-forwarded-for": ["127.0.0.1"],
    }
    assert {name: asked.get(name) for name in expected} == expected


def test_method_and_headers_of_the_auth_request_are_configurable(site):
    send_request(site, "few", "ok", method="POST", body=b"x", headers={"Cookie": "s=1"})
    method, _, asked = AuthServer.asked[-1]
    assert (method, asked["content-length"], "cookie" in asked) == ("POST", ["0"], False)


def test_an_auth_server_on_the_same_domain_gets_the_full_path(site):
    assert json.loads(send_request(site, "own", "ok", "/a/b")[2])["path"] == "/b"
    _, path, asked = AuthServer.asked[-1]
    assert (path, asked["host"], asked["x-forwarded-uri"]) == ("/oauth2/auth", ["own.test"], ["/a/b"])


def test_replicas_get_identity_headers_only_from_the_auth_server(site):
    forged = dict.fromkeys(("Remote-User", "remote_user", "Remote.User", "X-Auth-Role"), "forged")
    for answer, expected in (("ok", {"remote-user": ["ann"], "x-auth-group": ["a", "b"]}), ("anonymous", {})):
        _, headers, body = send_request(site, "traefik", answer, headers=forged)
        seen = json.loads(body)["headers"]
        assert {name: seen[name] for name in seen if name.startswith(("remote", "x-auth", "other"))} == expected
        assert headers["set-cookie"] == ["own=1", *["s=1; Path=/"] * bool(expected)]


def test_large_cookies_reach_the_server(site):
    cookie = "s=" + "x" * 50_000
    assert send_request(site, "nginx", "unknown", headers={"Cookie": cookie})[0] == 401
    assert AuthServer.asked[-1][2]["cookie"] == [cookie]


def test_a_request_without_space_for_the_identity_headers_is_refused(site):
    assert send_request(site, "traefik", "long", headers={"Filler": "x" * 40_000})[0] == 431


@pytest.mark.parametrize(
    ("host", "answer", "status", "headers", "body"),
    [
        ("traefik", "away", 302, {"location": ["https://sso.test/?rd=x"], "set-cookie": ["a=1", "b=2"]}, b""),
        ("traefik", "relative", 302, {"location": ["http://sso:9091/login"]}, b""),
        ("few", "relative", 302, {"location": ["/login"]}, b""),
        ("traefik", "unknown", 401, {"www-authenticate": ["Basic"]}, b"who"),
        ("traefik", "early", 403, {}, b"no"),
        ("traefik", "chunks", 403, {}, b"no way\n"),
        ("traefik", "unsized", 403, {}, b"never"),
        pytest.param("traefik", "page", 403, {}, b"x" * 50_000, id="page"),
        ("traefik", "huge", 403, {}, b""),
        ("nginx", "ok", 200, {"set-cookie": ["own=1", "s=1; Path=/", "t=2"]}, None),
        ("nginx", "unknown", 401, {"www-authenticate": ["Basic"], "set-cookie": None}, b""),
        ("nginx", "chunks", 403, {}, b""),
        ("nginx", "away", 500, {"location": None}, b""),
        ("signin", "chunks", 403, {}, b""),
        (
            "signin",
            "unknown",
            302,
            {"location": ['https://signin.test/"?rd=http://signin.test%2Fa%3Fb%3D%2525%26c'], "set-cookie": ["s="]},
            b"",
        ),
    ],
)
def test_clients_get_the_auth_response_according_to_the_style(site, host, answer, status, headers, body):
    got_status, got_headers, got_body = send_request(site, host, answer, "/a?b=%25&c")
    assert (got_status, {name: got_headers.get(name) for name in headers}) == (status, headers)
    assert body is None or got_body == body


def test_the_nginx_style_sends_the_original_url(site):
    send_request(site, "nginx", "ok", "/a?b", method="POST", headers={"X-Original-URL": "http://public.test/"})
    asked = AuthServer.asked[-1][2]
    assert (asked["x-original-url"], asked["x-original-method"]) == (["http://nginx.test/a?b"], ["POST"])


@pytest.mark.parametrize("path", ["/public/../admin", "/public/%2e%2E/admin", "/public/..;/admin", "/public%2f..%2fa"])
def test_the_app_gets_no_other_path_than_the_auth_server_checked(site, path):
    assert send_request(site, "traefik", "ok", path)[0] == 400


def test_other_encodings_of_a_protected_path_are_checked(site):
    assert [send_request(site, "parts", "unknown", path)[0] for path in ("/", "/admin", "/%41dmin")] == [200, 401, 401]


def test_concurrent_requests_get_their_own_responses(site):
    answers = ["ok", "unknown"] * 40
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda answer: send_request(site, "traefik", answer)[0], answers)) == [200, 401] * 40


def test_each_http2_stream_is_checked(site):
    with httpx2.Client(http2=True, verify=False, trust_env=False, timeout=60) as client:
        for answer, status, size in (("ok", 200, 200_000), ("chunks", 403, 0), ("away", 302, 0), ("ok", 200, 1)):
            response = client.post(
                f"https://{site[0]}:{HTTPS}/a?b",
                content=b"x" * size,
                headers={"host": "secure.test", "answer": answer},
                extensions={"sni_hostname": "secure.test"},
            )
            asked = AuthServer.asked[-1][2]
            assert (response.http_version, response.status_code) == ("HTTP/2", status)
            assert (asked["x-forwarded-proto"], asked["x-forwarded-uri"]) == (["https"], ["/a?b"])


def test_a_websocket_is_checked_as_a_plain_request(site):
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "a2V5a2V5a2V5a2V5a2V5aw=="}
    assert send_request(site, "traefik", "unknown", headers=upgrade)[0] == 401
    assert json.loads(send_request(site, "traefik", "ok", headers=upgrade)[2])["headers"]["upgrade"] == ["websocket"]
    assert "upgrade" not in AuthServer.asked[-1][2]


def test_a_half_closed_client_is_still_checked(site):
    with socket.create_connection(site, 60) as client:
        client.sendall(b"GET / HTTP/1.1\r\nHost: traefik.test\r\n\r\n")
        client.shutdown(socket.SHUT_WR)
        assert client.recv(12) == b"HTTP/1.1 401"


def test_forward_auth_is_not_loaded_without_routes_that_use_it():
    config = compiled(target())
    assert "verifier" not in config.text
    assert "forward_auth.lua" not in config.files

"""Tests that no request encoding bypasses a protected path, with the real HAProxy and real servers."""

import re
import shutil
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from urllib.parse import quote

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, DataReceived, StreamEnded, StreamReset
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus.model.http_route import Redirect
from runtime.proxy.config import BasicAuthAccess
from runtime.proxy.haproxy import SHARED_POOLS, find_haproxy_binary
from runtime.proxy.htpasswd import parse_users
from tests.runtime.proxy.test_answers import _USERS, HTTP, HTTPS
from tests.runtime.proxy.test_config import compiled, target
from tests.support.addresses import free_addresses, free_port
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.haproxy
GUARDED = ("admin/report.txt", "admin/100%.txt", "far/report.txt", "key.txt")
OPEN = ("index.txt", "100%.txt", "administrator/a b.txt", "admin/public/a.txt", "café;v=1.txt", "c++/A.txt")
LOGIN = "authorization: Basic YW5uOnNlY3JldA==\r\n"
LENIENT = """
import http.server, posixpath, re, sys
from urllib.parse import unquote
class Lenient(http.server.SimpleHTTPRequestHandler):
    def translate_path(self, path):
        usual = super().translate_path(path)
        path = unquote(unquote(re.sub(";[^/]*", "", path.partition("?")[0]))).partition("\\0")[0]
        path = posixpath.normpath("/" + re.sub(";[^/]*", "", path.replace("\\\\", "/")).lower())
        return usual if "\\0" not in usual and posixpath.isfile(usual) else "." + path
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Lenient).serve_forever()
"""
"""Has the habits of Tomcat (parameters), of Windows (case, backslashes), of C (NUL) and of apps that decode twice."""
NGINX = """daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http { access_log off; server { listen 127.0.0.1:%d; root .; } }"""


@contextmanager
def run_server(command, folder, address, port):
    def listens():
        with socket.socket() as probe:
            return probe.connect_ex((address, port)) == 0

    log = folder / f"{port}.log"
    with log.open("wb") as out, subprocess.Popen(command, cwd=folder, stdout=out, stderr=out) as process:
        try:
            wait_until(lambda: listens() or process.poll() is not None, 60)
            assert process.poll() is None, log.read_text()
            yield
        finally:
            process.kill()


@contextmanager
def proxy(folder, targets, **options):
    (address,) = free_addresses(1, (HTTP, HTTPS))
    config = compiled(*targets, folder=folder, addresses=(address,), **options)
    lists = {name: "".join(f"{each}\n" for each in listed) for name, listed in config.addresses.items()}
    for name, content in {**config.files, **lists, "haproxy.cfg": config.text}.items():
        (folder / name).write_text(content)
    with run_server([find_haproxy_binary(), SHARED_POOLS, "-db", "-f", "haproxy.cfg"], folder, address, HTTP):
        yield address


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The proxy's address, and a domain for each server behind it."""
    folder = tmp_path_factory.mktemp("site")
    for name in (*GUARDED, *OPEN):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("GUARDED" if name in GUARDED else "PUBLIC")
    bundle = self_signed("any.test")
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    commands = {
        "python": [sys.executable, "-m", "http.server", "-b", "127.0.0.1", "PORT"],
        "lenient": [sys.executable, "-c", LENIENT, "PORT"],
        "nginx": ["nginx", "-p", f"{folder}/", "-c", "nginx.conf"],
        "busybox": ["busybox", "httpd", "-f", "-p", "127.0.0.1:PORT"],
    }
    targets = []
    with ExitStack() as servers:
        for name, command in commands.items():
            if not shutil.which(command[0]):
                continue
            port = free_port("127.0.0.1")
            (folder / "nginx.conf").write_text(NGINX % port)
            servers.enter_context(
                run_server([w.replace("PORT", str(port)) for w in command], folder, "127.0.0.1", port)
            )
            for domain in (f"{name}.test", f"*.{name}.test"):
                targets += [
                    target(name, domain=domain, ports=(port,), tls="auto", keep_http=True, **route)
                    for route in (
                        {},
                        {"path": "/admin", "basic_auth": "users"},
                        {"path": "/admin/public"},
                        {"path": "/far", "allow_from": ("192.0.2.0/24",)},
                        {"path": "/key.txt", "exact": True, "basic_auth": "users"},
                        {"path": "/v1", "strip_path": True},
                    )
                ]
        access = {each.name: BasicAuthAccess(parse_users(_USERS)) for each in targets if each.route.basic_auth}
        with proxy(folder, targets, access=access, served={each.name: "own.pem" for each in targets}) as address:
            yield address, sorted({each.route.domain.replace("*", "www") for each in targets})


def get(address, host, path, headers=""):
    with socket.create_connection((address, HTTP), timeout=60) as client, client.makefile("rb") as answer:
        client.sendall(f"GET {path} HTTP/1.1\r\nhost: {host}\r\n{headers}connection: close\r\n\r\n".encode())
        with suppress(ConnectionResetError):
            return answer.read().decode("latin-1")
    return ""


def get_by_http_2(address, domain, host, path):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    connection, events = H2Connection(H2Configuration(validate_outbound_headers=False)), []
    connection.initiate_connection()
    headers = {":method": "GET", ":path": path, ":scheme": "https", ":authority": host}
    connection.send_headers(1, list(headers.items()), end_stream=True)
    with context.wrap_socket(socket.create_connection((address, HTTPS), 60), server_hostname=domain) as client:
        client.sendall(connection.data_to_send())
        while not any(isinstance(each, StreamEnded | StreamReset | ConnectionTerminated) for each in events):
            if not (data := client.recv(65536)):
                break
            events += connection.receive_data(data)
    return b"".join(each.data for each in events if isinstance(each, DataReceived)).decode("latin-1")


@st.composite
def spellings(draw):
    path = draw(st.sampled_from(["", "", "/v1"])) + "/" + draw(st.sampled_from(GUARDED))
    detours = ["//", "\\", "/./", "/x/../", "/x/..;/", "/;x/", ";x/", "/;%2fx/", "/admin/public/../../", "%00/", "./"]
    for _ in range(draw(st.integers(1, 3))):
        i = draw(st.sampled_from([i for i, c in enumerate(path) if c == "/"] or [0]) | st.integers(0, len(path) - 1))
        others = [f"%{ord(path[i]):02x}", f"%25{ord(path[i]):02X}", path[i].upper()]
        path = path[:i] + draw(st.sampled_from(others + detours * (path[i] == "/"))) + path[i + 1 :]
    return path + draw(st.sampled_from(["", "", "", "/", "%00.png", ";x", "?%", "/."]))


@settings(max_examples=150)
@given(spellings(), st.sampled_from(["{}", "{}.", "{}:80", "{}.:8001"]), st.sampled_from("112au"))
@example("/admin/100%.txt", "{}", "1")
@example("admin/report.txt", "{}", "1")
@example("/v1/admin/report.txt", "{}", "1")
@example("/;%2fx/admin/report.txt", "{}", "2")
def test_no_path_spelling_reaches_a_protected_file(site, path, form, way):
    address, domains = site
    for domain in domains:
        host = form.format(domain.upper() if len(path) % 2 else domain)
        upgrade = "upgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
        if way == "2":
            answer = get_by_http_2(address, domain, host, path)
        else:
            answer = get(address, host, f"http://{host}{path}" if way == "a" else path, upgrade * (way == "u"))
        assert "GUARDED" not in answer, domain


def test_ordinary_paths_and_logins_work(site):
    address, domains = site
    for domain in domains:
        for path in (*(f"/{quote(name)}" for name in OPEN), "//index.txt", "/v1/index.txt", "/index.txt?a=%&b=/../"):
            assert "PUBLIC" in get(address, domain, path), (domain, path)
        assert "PUBLIC" in get_by_http_2(address, domain, domain, "/index.txt")
        for path in ("/admin/report.txt", "/admin/100%25.txt", "/key.txt"):
            assert get(address, domain, path).startswith("HTTP/1.1 401")
            assert "GUARDED" in get(address, domain, path, LOGIN), (domain, path)
    assert "PUBLIC" in get(address, "python.test", "/100%.txt")
    assert "GUARDED" in get(address, "lenient.test", "/Admin;jsessionid=1/report.txt", LOGIN)


@pytest.mark.parametrize(
    ("host", "path"),
    [
        ("secret.test:80,python.test", "/index.txt"),
        ("secret:x.python.test", "/index.txt"),
        ("python.test", "/admin/public%2fa.txt"),
        ("python.test", "/%2fx/admin/report.txt"),
    ],
)
def test_ambiguous_requests_are_rejected(site, host, path):
    assert get(site[0], host, path).startswith("HTTP/1.1 400")


_TEXTS = st.text(st.sampled_from("a%$'\"#\\ ;{}[](),é+?"), min_size=1, max_size=8)


@settings(max_examples=10)
@given(st.lists(_TEXTS, min_size=10, max_size=30, unique=True))
def test_haproxy_matches_and_sends_what_was_written(tmp_path_factory, texts):
    places = {f"/{quote(text, safe='$;(),+')}": f"https://to.test/{text}x" for text in texts}
    targets = [target(path=path, redirect=Redirect(to=to, keep_path=False)) for path, to in places.items()]
    with proxy(tmp_path_factory.mktemp("texts"), targets) as address:
        for path, to in places.items():
            answer = get(address, "shop.example.com", f"{path}/x").encode("latin-1").decode()
            assert re.findall("location: (.*)\r", answer) == [to]


_PATHS = st.lists(st.sampled_from(["/", "login", "%0A", "%09", "blog.test", "%2F", "%00", "%25", "'", ";"]), max_size=5)
_STORED = st.fixed_dictionaries(
    {
        "domain": st.sampled_from(["shop.test", "*.test", "*.blog.test"]),
        "path": _PATHS.map(lambda parts: "/" + "".join(parts)),
        "exact": st.booleans(),
        "strip_path": st.booleans(),
        "allow_from": st.sampled_from([(), ("10.0.0.0/8",), ("fe80::1%eth0",), ("fe80::1%\nfrontend x",)]),
    }
)


@settings(max_examples=15, phases=[Phase.generate])
@given(st.lists(st.tuples(st.sampled_from(["web", "nl\n"]), _STORED), min_size=3, max_size=12))
def test_routes_of_one_tenant_change_no_response_of_another(tmp_path_factory, stored):
    """The routes include those that only released versions have accepted."""
    blog = [
        target("blog", domain="blog.test", path="/login", redirect="https://blog.test/in"),
        target("blog", domain="blog.test", path="/admin", allow_from=("192.0.2.0/24",)),
    ]
    shop = [replace(target(name, ports=(), **route), tenant="shop") for name, route in stored]
    with proxy(tmp_path_factory.mktemp("tenants"), [*shop, *blog]) as address:
        answers = [get(address, "blog.test", path)[9:12] for path in ("/login", "/admin", "/ADMIN", "/", "/x")]
    assert answers == ["308", "403", "403", "404", "404"]


def test_requests_of_an_omitted_protected_route_reach_no_other_route(tmp_path):
    targets = [target(redirect="https://open.test"), target(path="/admin", allow_from=("fe80::1%eth0",))]
    with proxy(tmp_path, targets) as address:
        answers = [get(address, "shop.example.com", path)[9:12] for path in ("/", "/admin/x", "/Admin")]
    assert answers == ["308", "503", "503"]

"""Tests large headers, forwarded headers and truncated responses. The soak test compares with the real Traefik."""

import json
import os
import queue
import socket
import struct
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from urllib.parse import parse_qsl, urlsplit

import httpx2
import pytest
from h2.exceptions import ProtocolError

from consensus.model.http_route import NO_TIMEOUT
from runtime.proxy.config import BasicAuthAccess
from runtime.proxy.haproxy import find_haproxy_binary
from runtime.proxy.htpasswd import parse_users
from tests.runtime.proxy.test_answers import _USERS, HOST, HTTP, HTTPS
from tests.runtime.proxy.test_config import target
from tests.runtime.proxy.test_guards import proxy, run_server
from tests.support import traefik
from tests.support.addresses import free_addresses
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.haproxy
WAYS = ("plain", "tls", "h2")
BALANCER = "127.0.0.9"
FORGED = (
    *("For", "Host", "Method", "Port", "Prefix", "Proto", "Scheme", "Server", "Uri", "User"),
    *("Tls-Client-Cert", "Tls-Client-Cert-Info"),
)
TIMEOUTS = {"/patient": NO_TIMEOUT, "/hasty": "1s"}
ABANDONED = queue.Queue()


class Replica(traefik.QuietHandler):
    wbufsize = 0

    def do_GET(self):
        url = urlsplit(self.path)
        asked = dict(parse_qsl(url.query))
        if "end" in asked:
            self._send_in_two_parts(asked["framing"], asked["end"])
        elif "status" in asked:
            self.wfile.write(f"HTTP/1.1 {asked['status']} Empty\r\n\r\n".encode())
        else:
            time.sleep(float(asked.get("after", 0)))
            cookies = "".join(f"set-cookie: c{i}={'~' * 3900}\r\n" for i in range(int(asked.get("cookies", 0))))
            body = json.dumps([(name.lower(), value) for name, value in self.headers.items()])
            self.wfile.write(f"HTTP/1.1 200 OK\r\n{cookies}content-length: {len(body)}\r\n\r\n{body}".encode())

    def _send_in_two_parts(self, framing, end):
        header, first, last = {
            "chunks": ("transfer-encoding: chunked", "2\r\nab\r\n", "2\r\ncd\r\n0\r\n\r\n"),
            "length": ("content-length: 4", "ab", "cd"),
            "close": ("connection: close", "ab", "cd"),
        }[framing]
        self.close_connection = True
        self.wfile.write(f"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\n{header}\r\n\r\n{first}".encode())
        if end in ("silence", "abandoned"):
            with suppress(ConnectionResetError):
                self.connection.recv(1)
            ABANDONED.put(end)
        elif end in ("exit", "reset"):
            assert GOT_FIRST_PART.acquire(timeout=60)
            if end == "reset":
                self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                os.close(self.connection.detach())
        else:
            time.sleep(float(end))
            self.wfile.write(last.encode())
            # Closing without notice would race with HAProxy's reuse of the connection, and refuse another request.
            self.close_connection = framing == "close"


GOT_FIRST_PART = threading.Semaphore(0)


@pytest.fixture(scope="module")
def replica():
    with traefik.serving(Replica) as port:
        yield port


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("proxy")


@pytest.fixture(scope="module")
def hivemind_proxy(replica, folder):
    bundle = self_signed(HOST)
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    common = {"tls": "auto", "keep_http": True, "ports": (replica,)}
    staff = target(path="/staff", basic_auth="users", **common)
    targets = [target(timeout=NO_TIMEOUT, **common), target(path="/hasty", timeout="1s", **common), staff]
    targets.append(target(path="/usual", **common))
    targets += [target(path=f"/gzip{path}", compress=True, timeout=limit, **common) for path, limit in TIMEOUTS.items()]
    served, access = {each.name: "own.pem" for each in targets}, {staff.name: BasicAuthAccess(parse_users(_USERS))}
    with proxy(folder, targets, served=served, access=access, trusted_proxies=(BALANCER,)) as address:
        yield address


@contextmanager
def open_request(address, way, path="/", headers=(), *, client="127.0.0.8"):
    """Yield the response as soon as its headers are there."""
    # Not a shared TLS context: each connection sets its protocols on it, and tests call this from several threads.
    transport = httpx2.HTTPTransport(local_address=client, verify=False, http2=way == "h2")
    url = f"http://{address}:{HTTP}{path}" if way == "plain" else f"https://{address}:{HTTPS}{path}"
    options = {"headers": {"host": HOST, **dict(headers)}, "extensions": {"sni_hostname": HOST}}
    with httpx2.Client(timeout=120, transport=transport) as session, session.stream("GET", url, **options) as answer:
        assert answer.http_version == ("HTTP/2" if way == "h2" else "HTTP/1.1")
        yield answer


def get(*arguments, **options):
    with open_request(*arguments, **options) as answer:
        answer.read()
        return answer


def read_forwarded(*arguments, **options):
    return sorted((name, value) for name, value in get(*arguments, **options).json() if name.startswith("x"))


def make_forged_headers():
    names = [*(f"X-Forwarded-{name}" for name in FORGED), "X-Real-Ip", "X-Scheme"]
    return dict.fromkeys((*names, *(name.replace("-", "_") for name in names)), "10.6.6.6")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(("size", "cookies"), [(16_000, 4), (32_000, 8), (60_000, 15)])
def test_large_headers_pass_in_both_directions(hivemind_proxy, way, size, cookies):
    cookie = f"session={'aZ9' * (size // 3)}"
    answer = get(hivemind_proxy, way, f"/?cookies={cookies}", {"cookie": cookie})
    assert dict(answer.json())["cookie"] == cookie
    assert answer.headers.get_list("set-cookie") == [f"c{i}={'~' * 3900}" for i in range(cookies)]


@pytest.mark.parametrize("way", WAYS)
def test_oversized_headers_are_rejected(hivemind_proxy, way):
    assert get(hivemind_proxy, way, "/?cookies=17").status_code == 502


@pytest.mark.parametrize("filler", ["%", "/", ";", "%25", "."])
def test_a_long_path_does_not_bypass_a_protected_path(hivemind_proxy, filler):
    """The proxy rewrites a copy of the path, and must not lose its end."""
    for size, expected in ((16_000, (400, 401)), (17_000, (414,)), (55_000, (414,))):
        path = f"/x/{filler * (size // len(filler))}/../../staff"
        with socket.create_connection((hivemind_proxy, HTTP), 60) as client:
            client.sendall(f"GET {path} HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode())
            assert int(client.recv(12).split()[1]) in expected


@pytest.mark.parametrize(("way", "host", "port"), [("plain", "", "80"), ("h2", "", "443"), ("tls", ":8443", "8443")])
def test_clients_cannot_set_forwarded_headers(hivemind_proxy, way, host, port):
    assert read_forwarded(hivemind_proxy, way, "/", {**make_forged_headers(), "host": HOST + host}) == [
        ("x-forwarded-for", "127.0.0.8"),
        ("x-forwarded-host", HOST + host),
        ("x-forwarded-port", port),
        ("x-forwarded-proto", "http" if way == "plain" else "https"),
        ("x-forwarded-server", socket.gethostname()),
        ("x-forwarded-user", "10.6.6.6"),
        ("x-real-ip", "127.0.0.8"),
        ("x_forwarded_user", "10.6.6.6"),
    ]


@pytest.mark.parametrize(
    ("given", "port"), [({}, "80"), ({"x-forwarded-proto": "https"}, "443"), ({"x-forwarded-port": "81"}, "81")]
)
def test_a_trusted_proxy_sets_forwarded_headers(hivemind_proxy, given, port):
    given = {"x-forwarded-prefix": "/shop", **given}
    got = dict(read_forwarded(hivemind_proxy, "plain", "/", given, client=BALANCER))
    assert got.items() >= {**given, "x-forwarded-port": port, "x-forwarded-for": BALANCER}.items()


@pytest.mark.parametrize("way", WAYS)
def test_complete_responses_arrive_unchanged(hivemind_proxy, way):
    for framing in ("chunks", "length", "close"):
        assert get(hivemind_proxy, way, f"/?framing={framing}&end=0").text == "abcd"
    for status in (204, 304):
        assert get(hivemind_proxy, way, f"/?status={status}").status_code == status


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("route", ["/", "/gzip/patient"])
@pytest.mark.parametrize("framing", ["chunks", "length", "close"])
def test_a_request_ends_with_its_response_while_the_connection_stays_open(hivemind_proxy, folder, way, route, framing):
    """HAProxy 2.6 can keep a filtered stream until its timeout, and then uses a whole core once the client leaves."""
    path = f"{route}?framing={framing}&end=0&way={way}"

    def list_ends():
        lines = (folder / f"{HTTP}.log").read_text().splitlines()
        return [json.loads(line)["end"] for line in lines if path.replace("/", "\\/") in line]

    with open_request(hivemind_proxy, way, path) as answer:
        assert answer.read() == b"abcd"
        assert wait_until(list_ends, 30, "the request in the log") == ["--"]


@pytest.mark.parametrize(
    ("way", "framing", "end"),
    [
        *((way, framing, end) for way in WAYS for framing in ("chunks", "length") for end in ("exit", "reset")),
        *(("h2", "chunks", "silence"), ("tls", "chunks", "silence"), ("h2", "close", "silence")),
        ("h2", "close", "reset"),
    ],
)
def test_a_truncated_response_is_an_error(hivemind_proxy, way, framing, end):
    if framing == "close" and subprocess.run([find_haproxy_binary(), "-cc", "version_before(3.0)"]).returncode:
        pytest.skip("HAProxy 3 ends a response without a length in order, as the manual says")
    with open_request(hivemind_proxy, way, f"/{'hasty' * (end == 'silence')}?framing={framing}&end={end}") as answer:
        parts = answer.iter_raw()
        assert next(parts) == b"ab"
        if end != "silence":
            GOT_FIRST_PART.release()
        # The client's library passes on the errors of HTTP/2 as they are.
        with pytest.raises((httpx2.TransportError, ProtocolError)):
            next(parts)


@pytest.mark.parametrize("way", ["tls", "h2"])
@pytest.mark.parametrize("framing", ["chunks", "length"])
@pytest.mark.parametrize("end", ["exit", "reset", "silence"])
def test_a_truncated_compressed_response_is_an_error(hivemind_proxy, way, framing, end):
    assert get(hivemind_proxy, way, f"/gzip/patient?framing={framing}&end=0").text == "abcd"
    with open_request(
        hivemind_proxy, way, f"/gzip/{'hasty' if end == 'silence' else 'patient'}?framing={framing}&end={end}"
    ) as answer:
        assert answer.headers["content-encoding"] == "gzip"
        if end != "silence":
            GOT_FIRST_PART.release()
        with pytest.raises((httpx2.TransportError, ProtocolError)):
            list(answer.iter_raw())


def test_truncated_responses_are_errors_among_concurrent_requests(hivemind_proxy):
    """The requests of a thread of HAProxy 2.6 share the switch that makes its filter look at a response."""

    def is_complete(path):
        try:
            return get(hivemind_proxy, "h2", path).is_success
        except httpx2.TransportError, ProtocolError:
            return False

    paths = ["/hasty?framing=chunks&end=silence", "/?framing=chunks&end=0", "/"] * 12
    with ThreadPoolExecutor(len(paths)) as clients:
        assert list(clients.map(is_complete, paths)) == [False, True, True] * 12


@pytest.mark.parametrize("way", WAYS)
def test_an_idle_stream_without_a_timeout_ends_when_its_client_disconnects(hivemind_proxy, way):
    with open_request(hivemind_proxy, way, "/?framing=chunks&end=abandoned") as answer:
        assert next(answer.iter_raw()) == b"ab"
    while ABANDONED.get(timeout=60) != "abandoned":
        pass


def test_a_client_may_half_close_after_the_request(hivemind_proxy):
    with socket.create_connection((hivemind_proxy, HTTP), 60) as client:
        client.sendall(f"GET /usual?after=0.2 HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode())
        client.shutdown(socket.SHUT_WR)
        assert client.recv(12).split()[1] == b"200"


@pytest.fixture(scope="module")
def traefik_proxy(replica, tmp_path_factory):
    (address,) = free_addresses(1, (HTTP, HTTPS))
    labels = {f"traefik.http.routers.{name}.rule": f"Host(`{HOST}`)" for name in ("plain", "secure")}
    labels["traefik.http.routers.secure.tls"] = "true"
    flags = [f"--entrypoints.web.address={address}:{HTTP}", f"--entrypoints.websecure.address={address}:{HTTPS}"]
    flags.append(f"--entrypoints.web.forwardedheaders.trustedips={BALANCER}")
    with ExitStack() as stack:
        flags += stack.enter_context(traefik.docker_api([traefik.container("web", labels, "127.0.0.1", replica)]))
        folder = tmp_path_factory.mktemp("traefik")
        stack.enter_context(run_server([os.environ[traefik.VARIABLE], *flags], folder, address, HTTP))
        wait_until(lambda: get(address, "plain").is_success and get(address, "tls").is_success, 60)
        yield address


@pytest.mark.soak
@pytest.mark.skipif(traefik.why_no_traefik() is not None, reason=traefik.why_no_traefik() or "")
class TestLikeTraefik:
    @pytest.mark.parametrize("way", WAYS)
    @pytest.mark.parametrize("host", [HOST, f"{HOST}:8443"])
    def test_forwarded_headers_match_the_reference_proxy(self, hivemind_proxy, traefik_proxy, way, host):
        # Traefik 3.7.1 still passes on some headers that its later versions remove.
        forged = {name: value for name, value in make_forged_headers().items() if "scheme" not in name.lower()}
        mine, other = (
            read_forwarded(each, way, "/", {**forged, "host": host}) for each in (hivemind_proxy, traefik_proxy)
        )
        assert mine == other

    @pytest.mark.parametrize("given", [{}, {"x-forwarded-proto": "https"}, {"x-forwarded-port": "81"}])
    def test_forwarded_headers_of_a_trusted_proxy_match_the_reference_proxy(self, hivemind_proxy, traefik_proxy, given):
        mine, other = (
            read_forwarded(each, "plain", "/", given, client=BALANCER) for each in (hivemind_proxy, traefik_proxy)
        )
        assert mine == other

    def test_long_requests_and_idle_streams_finish(self, hivemind_proxy, traefik_proxy):
        paths = ("/?after=90", "/?framing=chunks&end=90")
        requests = [
            (address, way, path) for address in (hivemind_proxy, traefik_proxy) for way in WAYS for path in paths
        ]
        with ThreadPoolExecutor(len(requests)) as pool:
            answers = list(pool.map(lambda each: get(*each), requests))
        assert {answer.status_code for answer in answers} == {200}
        assert {answer.text for answer in answers[1::2]} == {"abcd"}

"""Tests error pages, compression, HSTS and an upstream proxy, with the real HAProxy."""

from http.server import BaseHTTPRequestHandler

import httpx2
import pytest
from msgspec.structs import replace

from consensus.model.domain_page import MAX_PAGE_BYTES, DomainPage
from runtime.proxy.config import CHALLENGES, QUIET_HEADER
from tests.runtime.proxy.test_config import target
from tests.runtime.proxy.test_guards import HTTP, HTTPS, proxy
from tests.support import traefik
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.haproxy
FRONT = "127.0.0.9"
OWN = "<h1>Gleich zurück, 100% '$x' #</h1>\n".ljust(MAX_PAGE_BYTES - 1, ".")
TEXT = "word " * 2000


class Replica(BaseHTTPRequestHandler):
    """Answers `/STATUS/TYPE`."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        _, status, kind = self.path.split("/", 2)
        self.send_response(int(status) if status.isdecimal() else 404)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(TEXT)))
        self.end_headers()
        self.wfile.write(TEXT.encode())

    def log_message(self, *arguments):
        """Nothing: tests see the answers."""


@pytest.fixture(scope="module")
def send_request(tmp_path_factory):
    folder, bundle = tmp_path_factory.mktemp("proxy"), self_signed("secure.test")
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    with traefik.serving(Replica) as port:
        secure = target(domain="secure.test", tls="auto", ports=(port,), compress=True, hsts="180d", max_body="1M")
        targets = [
            secure,
            target(domain="plain.test", ports=(port,)),
            target(domain="down.test", ports=()),
            replace(target(domain="own.test", ports=()), page=DomainPage(html=OWN)),
            replace(target(domain="up.test", ports=(port,)), page=DomainPage(html=OWN)),
            replace(target(domain="closed.test", ports=(port,)), page=DomainPage(maintenance=True)),
            replace(target(domain="own-closed.test", ports=(port,)), page=DomainPage(html=OWN, maintenance=True)),
        ]
        with proxy(folder, targets, served={secure.name: "own.pem"}, trusted_proxies=(FRONT,)) as address:

            def ask(host, path="/200/text/html", *, tls=False, client="127.0.0.8", **headers):
                url = f"https://{address}:{HTTPS}{path}" if tls else f"http://{address}:{HTTP}{path}"
                headers = {"host": host, **{name.replace("_", "-"): value for name, value in headers.items()}}
                with httpx2.Client(transport=httpx2.HTTPTransport(local_address=client, verify=False)) as session:
                    return session.get(url, headers=headers, extensions={"sni_hostname": host}, timeout=30)

            ask.folder = folder
            yield ask


@pytest.mark.parametrize(
    ("host", "text"),
    [
        ("down.test", "This site is unavailable"),
        ("own.test", OWN),
        ("closed.test", "under maintenance"),
        ("own-closed.test", OWN),
    ],
    ids=lambda value: value[:20],
)
def test_error_pages_are_not_cacheable(send_request, host, text):
    answer = send_request(host)
    assert (answer.status_code, text in answer.text) == (503, True)
    assert (answer.headers["content-type"], answer.headers["cache-control"]) == ("text/html; charset=utf-8", "no-store")
    assert ("retry-after" in answer.headers) == ("closed" in host)


def test_the_errors_of_a_replica_pass_unchanged(send_request):
    assert send_request("up.test", "/503/application/json").text == TEXT


def test_text_is_compressed_for_routes_and_clients_that_want_it(send_request):
    def find_encoding(*arguments, **options):
        answer = send_request(*arguments, **options)
        assert answer.text == TEXT
        return answer.headers.get("content-encoding")

    assert find_encoding("secure.test", tls=True) == "gzip"
    assert find_encoding("secure.test", tls=True, accept_encoding="identity") is None
    assert find_encoding("secure.test", "/200/text/event-stream", tls=True) is None
    assert find_encoding("secure.test", "/200/image/png", tls=True) is None
    assert find_encoding("plain.test") is None


def test_hsts_is_sent_only_over_https(send_request):
    answers = [
        send_request("secure.test", tls=True),
        send_request("secure.test", client=FRONT, x_forwarded_proto="https"),
        send_request("secure.test"),
        send_request("plain.test", client=FRONT, x_forwarded_proto="https"),
    ]
    seen = [(each.status_code, each.headers.get("strict-transport-security")) for each in answers]
    assert seen == [(200, "max-age=15552000"), (200, "max-age=15552000"), (308, None), (200, None)]


def test_an_acme_challenge_redirected_by_an_upstream_proxy_does_not_reach_the_app(send_request):
    """It goes to the node's API, which does not run here."""
    assert send_request("secure.test", f"{CHALLENGES}token", tls=True, client=FRONT).status_code == 503


def test_only_the_node_itself_keeps_a_request_out_of_the_log(send_request):
    def read_log():
        return "".join(file.read_text() for file in send_request.folder.glob("*log"))

    for client, kind in (("127.0.0.1", "genuine"), ("127.0.0.8", "forged")):
        send_request("plain.test", f"/200/text/{kind}", client=client, **{QUIET_HEADER: "1"})
    wait_until(lambda: "forged" in read_log(), 30, "the line of the later request")
    assert "genuine" not in read_log()

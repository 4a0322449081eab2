"""Tests client address detection behind proxy chains, compared with nginx's `real_ip_recursive`."""

import json
import random
import re
from contextlib import closing
from http.client import HTTPConnection

import pytest

from runtime.proxy.forwarded_headers import MAX_HOPS
from tests.runtime.proxy.test_answers import HOST, HTTP
from tests.runtime.proxy.test_config import target
from tests.runtime.proxy.test_guards import proxy, run_server
from tests.runtime.proxy.test_messages import BALANCER, Replica
from tests.support import traefik
from tests.support.addresses import free_addresses

pytestmark = pytest.mark.haproxy
CLIENT, CDN, STRANGER = "198.51.100.7", "203.0.113.9", "127.0.0.8"
TRUSTED = (BALANCER, "203.0.113.0/24", "2001:db8:1::/48")
PROXIES = (BALANCER, CDN, f"{CDN}:4711", f"::ffff:{CDN}", "2001:db8:1::5", "[2001:DB8:1::6]:443")
CLIENTS = (CLIENT, "192.0.2.1:80", f"::ffff:{CLIENT}", "2001:db8:2::1", "[2001:db8:2::ffff:1]:8443")
MALFORMED = (
    "unknown",
    "_hidden",
    "",
    f"{CDN}.example.com",
    f"{CDN}.1",
    "203.0.113.256",
    "203.0.113",
    "1:2",
    '"',
    "%[src]",
)


@pytest.fixture(scope="module")
def hivemind_proxy(tmp_path_factory):
    with traefik.serving(Replica) as port:
        targets = [target(ports=(port,)), target(path="/office", allow_from=[CLIENT], ports=(port,))]
        with proxy(tmp_path_factory.mktemp("proxy"), targets, trusted_proxies=TRUSTED) as address:
            yield address


@pytest.fixture
def nginx(tmp_path):
    (address,) = free_addresses(1, (HTTP,))
    trusted = "".join(f"set_real_ip_from {each};" for each in TRUSTED)
    folders = "".join(f"{kind}_temp_path {tmp_path};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (tmp_path / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid {tmp_path}/pid; events {{}}
        http {{
            access_log off; keepalive_requests 100000; {folders}
            {trusted} real_ip_header X-Forwarded-For; real_ip_recursive on;
            server {{ listen {address}:{HTTP}; location / {{ return 200 $remote_addr; }} }}
        }}""")
    with run_server(["nginx", "-e", "stderr", "-c", tmp_path / "nginx.conf"], tmp_path, address, HTTP):
        yield address


def connect(address, peer):
    return closing(HTTPConnection(address, HTTP, timeout=60, source_address=(peer, 0)))


def send_request(connection, lines, path="/"):
    connection.putrequest("GET", path, skip_host=True)
    connection.putheader("Host", HOST)
    for line in lines:
        connection.putheader("X-Forwarded-For", line)
        connection.putheader("Not-X-Forwarded-For", "192.0.2.66")
    connection.endheaders()
    response = connection.getresponse()
    return response.status, response.read().decode()


@pytest.mark.parametrize(
    ("peer", "lines", "status"),
    [
        (BALANCER, [f"{CLIENT}, {CDN}"], 200),
        (BALANCER, [f"192.0.2.1, {CLIENT}"], 200),
        (BALANCER, [CLIENT, *[CDN] * (MAX_HOPS - 1)], 200),
        (BALANCER, [f"{CLIENT}, 192.0.2.1, {CDN}"], 403),
        (BALANCER, [f"{CLIENT}, unknown, {CDN}"], 403),
        (BALANCER, [""], 403),
        (STRANGER, [f"{CLIENT}, {CDN}"], 403),
    ],
)
def test_allow_from_checks_the_rightmost_untrusted_address(hivemind_proxy, peer, lines, status):
    with connect(hivemind_proxy, peer) as connection:
        assert send_request(connection, lines, "/office")[0] == status


@pytest.mark.needs("nginx")
@pytest.mark.parametrize("peer", [BALANCER, STRANGER])
def test_generated_chains_give_the_same_client_as_nginx(hivemind_proxy, nginx, peer):
    rng = random.Random(1)

    def make_line():
        hops = [rng.choice(kind) for kind in rng.choices((PROXIES, CLIENTS, MALFORMED), (6, 2, 1), k=rng.randint(1, 5))]
        return rng.choice((", ", ",", " , ")).join(hops).strip(", ") or CDN

    # One connection each: a request must not inherit the client of the previous one.
    with connect(hivemind_proxy, peer) as to_ours, connect(nginx, peer) as to_nginx:
        for _ in range(500):
            lines = [make_line() for _ in range(rng.randint(0, 3))]
            headers = dict(json.loads(send_request(to_ours, lines)[1]))
            assert headers["x-real-ip"] == send_request(to_nginx, lines)[1].removeprefix("::ffff:"), lines
            chain = ",".join([*lines, peer]) if peer == BALANCER else peer
            assert re.split("[, ]+", headers["x-forwarded-for"]) == re.split("[, ]+", chain)

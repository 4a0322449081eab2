"""Compares requests through the domain of an app with requests through an HAProxy that was configured by hand.

    .venv/bin/python scripts/bench/domains.py [--rounds 15] [--seconds 2] [--https]

Requires root, HAProxy and wrk. Both proxies lead to the same three replicas, which answer with a few bytes. Both set
the same headers, and log each request with its host and user agent. They take turns, and the ratios are medians over
the rounds.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

# Replace this script's directory in the path: its membership.py would hide the package of that name.
sys.path[0] = str(Path(__file__).resolve().parents[2])

import httpx2  # noqa: E402
from msgspec import Struct  # noqa: E402

from runtime.proxy.haproxy import find_haproxy_binary, max_connections  # noqa: E402
from scripts.bench.requirements import require_programs, require_root  # noqa: E402
from tests.support.apps import containers, deploy  # noqa: E402
from tests.support.certificates import self_signed  # noqa: E402
from tests.support.cluster import Cluster  # noqa: E402
from tests.support.waiting import wait_until  # noqa: E402

HTTP_PORT, HTTPS_PORT = 18080, 18443
CONNECTIONS = 32
REPLICA = """
defaults
  mode http
  timeout client 60s
frontend replica
  bind "0.0.0.0:$PORT"
  http-request return status 200 content-type text/plain string "hello"
"""
_BY_HAND = """
global
  maxconn {connections}
defaults
  mode http
  log stdout format raw local0
  option httplog
  option forwardfor
  timeout connect 2s
  timeout client 60s
  timeout server 60s
frontend web
  bind {address}:{http}
  bind {address}:{https} ssl crt {certificate} alpn h2,http/1.1
  capture request header Host len 64
  capture request header User-Agent len 256
  http-request set-header X-Forwarded-Proto http unless {{ ssl_fc }}
  http-request set-header X-Forwarded-Proto https if {{ ssl_fc }}
  http-request set-header X-Forwarded-Host %[req.hdr(host)]
  http-request set-header X-Real-IP %[src]
  use_backend shop if {{ hdr(host) -i {domain} }}
backend shop
  balance roundrobin
{servers}
"""


class Measured(Struct, frozen=True):
    """The 99th percentile of the latency is in milliseconds."""

    requests_per_s: float
    p99_ms: float
    count: int


def run_wrk(url: str, domain: str, connections: int, seconds: int, *options: str) -> str:
    """Return wrk's report. Raises RuntimeError if a request failed."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", *options, "-H", f"Host: {domain}", url]
    report = subprocess.check_output(command, text=True)
    if "Non-2xx" in report or "Socket errors" in report:
        raise RuntimeError(report)
    return report


def measure(url: str, domain: str, seconds: int) -> Measured:
    report = run_wrk(url, domain, CONNECTIONS, seconds, "--latency")
    number, unit = re.findall(r"99%\s+([\d.]+)(us|ms|s)", report)[0]
    rate = float(re.findall(r"Requests/sec:\s+([\d.]+)", report)[0])
    count = int(re.findall(r"(\d+) requests in", report)[0])
    return Measured(rate, float(number) * {"us": 0.001, "ms": 1.0, "s": 1000.0}[unit], count)


@contextmanager
def by_hand(folder: Path, address: str, replicas: list[str]) -> Iterator[None]:
    certificate = self_signed(address)
    (folder / "own.pem").write_text(certificate.chain + certificate.key)
    servers = "\n".join(f"  server replica{number} {place}" for number, place in enumerate(replicas))
    config = folder / "by-hand.cfg"
    config.write_text(
        _BY_HAND.format(
            connections=max_connections(),
            address=address,
            http=HTTP_PORT,
            https=HTTPS_PORT,
            certificate=folder / "own.pem",
            domain=address,
            servers=servers,
        )
    )
    with (folder / "by-hand.log").open("wb") as log:
        # In a session of its own, as that of the daemon: the kernel divides its time among sessions.
        process = subprocess.Popen(
            [find_haproxy_binary(), "-db", "-f", config], stdout=log, stderr=subprocess.DEVNULL, start_new_session=True
        )
        try:
            yield
        finally:
            process.terminate()
            process.wait()


def answers(url: str, domain: str) -> bool:
    try:
        return httpx2.get(url, headers={"host": domain}, trust_env=False, verify=False).text == "hello"
    except httpx2.TransportError:
        return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--https", action="store_true")
    settings = parser.parse_args()
    require_programs("haproxy", "wrk")
    require_root()
    with tempfile.TemporaryDirectory() as name, Cluster(nodes=1, data_dir=Path(name, "cluster")) as cluster:
        folder, address = Path(name), cluster.nodes[0].address
        (folder / "replica.cfg").write_text(REPLICA)
        # Clients name no domain in the TLS handshake if it is an address.
        certificate = self_signed(address)
        with cluster.client(1) as client:
            body = {"name": "own", "certificate": certificate.chain, "key": certificate.key}
            client.post("/api/certificates", json=body).raise_for_status()
        app = {
            "name": "shop",
            "image": "hivemind/static",
            "command": [find_haproxy_binary(), "-db", "-f", str(folder / "replica.cfg")],
            "replicas": 3,
            "ports": [{"container_port": 80}],
            "routes": [{"domain": address, "tls": "own", "keep_http": True}],
        }
        deploy(cluster, 1, app)
        with cluster.client(1) as client:
            details = [
                client.get(f"/api/containers/{each['id']}").json()["data"] for each in containers(cluster, 1, "shop")
            ]
        replicas = [f"{each['ip_address']}:{each['ports'][0]['node_port']}" for each in details]
        scheme, own_port, port = ("https", "", HTTPS_PORT) if settings.https else ("http", "", HTTP_PORT)
        urls = {"hivemind": f"{scheme}://{address}{own_port}/", "by hand": f"{scheme}://{address}:{port}/"}
        with by_hand(folder, address, replicas):
            for each in urls.values():
                wait_until(lambda url=each: answers(url, address), 30, f"{each} to answer")  # type: ignore[misc]
            compare(urls, address, settings.rounds, settings.seconds)


def compare(urls: dict[str, str], domain: str, rounds: int, seconds: int) -> None:
    rates, latencies = [], []
    print(f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    for number in range(rounds):
        order = list(urls) if number % 2 else list(reversed(urls))
        found = {name: measure(urls[name], domain, seconds) for name in order}
        for name, measured in sorted(found.items()):
            figures = f"{measured.requests_per_s:8.0f} requests/s  p99 {measured.p99_ms:.2f} ms"
            print(f"round {number + 1:2}  {name:9} {figures}", flush=True)
        rates.append(found["hivemind"].requests_per_s / found["by hand"].requests_per_s)
        latencies.append(found["hivemind"].p99_ms / found["by hand"].p99_ms)
    print(
        f"hivemind / by hand: {statistics.median(rates):.2f} of the requests, {statistics.median(latencies):.2f} of p99"
    )


if __name__ == "__main__":
    main()

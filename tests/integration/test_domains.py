"""Tests that domains on three nodes serve constant requests while replicas, nodes and settings change."""

import json
import signal
import ssl
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2
import psutil
import pytest

from tests.support.apps import NOT_YET, containers, deploy
from tests.support.certificates import self_signed
from tests.support.cluster import Cluster
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.haproxy
DOMAIN = "shop.example.com"
ANY_CERTIFICATE = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
ANY_CERTIFICATE.check_hostname, ANY_CERTIFICATE.verify_mode = False, ssl.CERT_NONE


def _make_certificate_fields() -> dict[str, str]:
    """The fields of a new certificate in the API."""
    bundle = self_signed(DOMAIN)
    return {"certificate": bundle.chain, "key": bundle.key}


class Visitors:
    """Clients of each node: some keep their connection, others open a new one for each request."""

    def __init__(self, cluster: Cluster) -> None:
        self._addresses = [node.address for node in cluster.nodes]
        self._end = threading.Event()
        self.answers: Counter[str] = Counter()
        self.problems: list[str] = []

    @contextmanager
    def running(self) -> Iterator[None]:
        kinds = [
            (address, scheme, keeps)
            for address in self._addresses
            for scheme in ("http", "https")
            for keeps in (True, False)
        ]
        threads = [threading.Thread(target=self._visit, args=kind) for kind in kinds]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._end.set()
            for thread in threads:
                thread.join()

    def _visit(self, address: str, scheme: str, keeps: bool) -> None:
        limits = httpx2.Limits(max_keepalive_connections=int(keeps))
        with httpx2.Client(timeout=10.0, trust_env=False, verify=ANY_CERTIFICATE, limits=limits) as client:
            while not self._end.wait(0.02):
                try:
                    answer = client.get(
                        f"{scheme}://{address}/", headers={"host": DOMAIN}, extensions={"sni_hostname": DOMAIN}
                    )
                    answer.raise_for_status()
                    self.answers[answer.text.split("\n", 1)[0]] += 1
                except httpx2.HTTPError as error:
                    self.problems.append(f"{scheme} {address} keeps={keeps}: {error!r}")


def test_no_request_to_a_domain_fails(tmp_path: Path) -> None:
    with Cluster(data_dir=tmp_path / "cluster", options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        with cluster.client(1) as client:
            client.post("/api/certificates", json={"name": "own", **_make_certificate_fields()}).raise_for_status()
        route = {"domain": DOMAIN, "tls": "own", "keep_http": True}
        app: dict[str, Any] = {
            "name": "shop",
            "image": "hivemind/whoami",
            "replicas": 3,
            "ports": [{"container_port": 80}],
            "routes": [route],
        }
        deploy(cluster, 1, app)
        visitors = Visitors(cluster)

        def is_answered() -> bool:
            for node in cluster.nodes:
                try:
                    if httpx2.get(f"http://{node.address}/", headers={"host": DOMAIN}, trust_env=False).is_error:
                        return False
                except httpx2.TransportError:
                    return False
            return True

        wait_until(is_answered, 60, "answers of all nodes", poll_s=0.1)
        with visitors.running():
            wait_until(lambda: len(visitors.answers) == 3, 60, "requests to all replicas")
            before = set(visitors.answers)

            # A rolling update replaces all replicas.
            updated = cluster.cli(2, "app", "update", "shop", "--env", "VERSION=2", timeout_s=120)
            assert updated.returncode == 0, updated.stderr
            wait_until(lambda: len(set(visitors.answers) - before) == 3, 60, "requests to all new replicas")

            # Another certificate, and another route, for which the proxy starts again.
            with cluster.client(3) as client:
                client.put("/api/certificates/own", json=_make_certificate_fields()).raise_for_status()
            deploy(cluster, 3, {**app, "name": "blog", "routes": [{"domain": "blog.example.com"}]})

            # A newer program takes over in the same way: on its own, when the master gets this signal.
            for process in psutil.process_iter(["name", "cmdline", "ppid"]):
                line = process.info["cmdline"] or []
                if process.info["name"] == "haproxy" and str(tmp_path) in " ".join(line) and process.info["ppid"] == 1:
                    process.send_signal(signal.SIGUSR2)
            count = visitors.answers.total()
            wait_until(lambda: visitors.answers.total() > max(count + 200, 1000), 120, "more requests")
        assert visitors.problems == []

        listed = cluster.cli(2, "app", "requests", "shop", "--tail", "500", "--status", "2xx", "-o", "json")
        assert listed.returncode == 0, listed.stderr
        requests = json.loads(listed.stdout)
        assert len(requests) == 500
        assert {each["node_id"] for each in requests} == {node.name for node in cluster.nodes}
        assert {each["protocol"] for each in requests} == {"HTTP/1.1"}

        def figures(by: str) -> list[float]:
            """The requests per second in the intervals of the last hour that have any."""
            with cluster.client(2) as client:
                answer = client.get("/api/history", params={"by": by, "app": "shop"}).json()["data"]
            return [each for row in answer["series"] for each in row["requests"] if each]

        wait_until(lambda: figures("app") and figures("container"), 90, "the requests in the history", poll_s=0.5)


SLOW_SERVER = """
import http.server, os, time
class Slow(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        time.sleep(float(self.path[1:]))
        self.send_response(204)
        self.end_headers()
http.server.ThreadingHTTPServer((os.environ["HIVEMIND_ADDRESS"], int(os.environ["PORT"])), Slow).serve_forever()
"""
"""Exits at once on SIGTERM. The proxy does not repeat a POST request at another replica."""


@pytest.mark.soak
def test_slow_requests_finish_before_their_replica_stops(tmp_path: Path) -> None:
    with Cluster(data_dir=tmp_path / "cluster", options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        app = {"name": "slow", "image": "python", "command": [sys.executable, "-c", SLOW_SERVER], "replicas": 3}
        app |= {"ports": [{"container_port": 80}], "routes": [{"domain": DOMAIN, "tls": "off"}]}
        deploy(cluster, 1, {**app, "health_check": {"tcp": {"port": 80}, "interval": "1s"}})
        statuses: list[int] = []
        end = threading.Event()

        def post(address: str, seconds: float) -> int:
            options = {"headers": {"host": DOMAIN}, "trust_env": False, "timeout": 60}
            return httpx2.post(f"http://{address}/{seconds}", **options).status_code

        def visit(address: str, seconds: float) -> None:
            while not end.is_set():
                statuses.append(post(address, seconds))

        addresses = [node.address for node in cluster.nodes]
        wait_until(lambda: {post(each, 0) for each in addresses} == {204}, 60, "answers", errors=NOT_YET)
        with ThreadPoolExecutor(9) as pool:
            visits = [pool.submit(visit, each, seconds) for each in addresses for seconds in (4, 4.5, 5)]
            try:
                for command, replicas in (
                    (("app", "update", "slow", "--env", "VERSION=2"), 3),
                    (("node", "drain", cluster.nodes[2].name, "--wait"), 3),
                    (("app", "scale", "slow", "1"), 1),
                ):
                    done = cluster.cli(1, *command, timeout_s=180)
                    assert done.returncode == 0, done.stderr
                    wait_until(lambda count=replicas: len(containers(cluster, 1, "slow")) == count, 90, "the old ones")
            finally:
                end.set()
        assert [visit.result() for visit in visits] == [None] * 9
        assert set(statuses) == {204}

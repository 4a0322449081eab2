"""A shop of any size for the process engine, and its visitors. Tests, pictures and benchmarks of the Overview use it.

The web server is a small script that logs each request. The other services, including the database, only sleep.
"""

import http.client
import random
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import yaml

from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

FAILING_PATH = "/checkout"
_PATHS = ("/", "/", "/prints", "/prints/harbour", "/prints/dunes", "/cart")
_WEB = f"""
import http.server, os, random, time
class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(random.uniform(0.5, 1.5) * float(os.environ["DELAY_S"]))
        self.send_response(500 if self.path == "{FAILING_PATH}" else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()
    def log_request(self, code):
        print(self.command, self.path, code, flush=True)
address = os.environ["HIVEMIND_ADDRESS"], int(os.environ["PORT"])
http.server.ThreadingHTTPServer(address, Shop).serve_forever()
"""


def _make_sleeper(name: str, **keys: Any) -> dict[str, Any]:
    return {"image": "busybox", "command": ["sh", "-c", f"echo {name} is ready; exec sleep 86400"], **keys}


def make_shop(domain: str, size: int, *, delay_s: float = 0.01) -> dict[str, Any]:
    """Return a compose file with one service, or with `size` of at least 4 services and a migration."""
    web = {
        "image": "python",
        "command": [sys.executable, "-I", "-S", "-c", _WEB],
        "environment": {"DELAY_S": str(delay_s)},
        "deploy": {"resources": {"limits": {"cpus": "0.5", "memory": "128M"}}},
        "x-hivemind": {"routes": [f"http://{domain}=80"]},
    }
    if size == 1:
        return {"services": {"web": web}}
    started = {"condition": "service_started"}
    needs = {"depends_on": {"db": started, "release": {"condition": "service_completed_successfully"}}}
    services = {
        "web": web | needs | {"volumes": ["uploads:/uploads"]},
        "worker": _make_sleeper("worker", mem_limit="64M", **needs),
        "report": {"image": "busybox", "command": ["true"], "x-hivemind": {"schedule": "0 3 * * *"}, **needs},
        "db": _make_sleeper("db", image="postgres", volumes=["db-data:/data"]),
        "release": {"image": "busybox", "command": ["echo", "migrated"], "depends_on": {"db": started}},
    }
    for number in range(size - 4):
        name = f"{('mailer', 'indexer', 'thumbnails')[number % 3]}-{number // 3 + 1}"
        services[name] = _make_sleeper(name, depends_on={("db", "db", "worker")[number % 3]: started})
    return {"services": services, "volumes": {"uploads": {}, "db-data": {}}}


def deploy(cluster: Cluster, stack: str, compose: dict[str, Any], *, status: str = "succeeded") -> None:
    """Deploy a compose file, and wait until the deploy has `status`."""
    path = f"/api/stacks/{stack}"
    with cluster.client(1, timeout_s=60) as client:
        read = client.post(f"{path}/compose", json={"file": yaml.safe_dump(compose)}).raise_for_status().json()["data"]
        body = {"compose": read["compose"], "source": read["source"], "atomic": True}
        client.put(path, json=body).raise_for_status()

        def get_last_deploy() -> Any:
            return client.get(path).json()["data"]["last_deploy"]

        wait_until(lambda: get_last_deploy()["status"] == status, 300, lambda: str(get_last_deploy()), poll_s=1.0)


def request_page(cluster: Cluster, domain: str, path: str) -> int:
    """Request a page from the first node's proxy, and return the response's status."""
    connection = http.client.HTTPConnection(cluster.node(1).address, 80, timeout=30)
    try:
        connection.request("GET", path, headers={"Host": domain})
        return connection.getresponse().status
    finally:
        connection.close()


def wait_for_site(cluster: Cluster, domain: str) -> None:
    wait_until(lambda: request_page(cluster, domain, "/") == 200, 120, domain, poll_s=0.5, errors=(OSError,))


@contextmanager
def visit_sites(cluster: Cluster, domains: Sequence[str], per_s: float = 3.0) -> Iterator[None]:
    """Request random pages of each domain in the background. One in 100 requests gets a server error."""
    stop = threading.Event()

    def visit(domain: str) -> None:
        while not stop.wait(random.expovariate(per_s)):
            request_page(cluster, domain, FAILING_PATH if random.random() < 0.01 else random.choice(_PATHS))

    threads = [threading.Thread(target=visit, args=(domain,)) for domain in domains]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()

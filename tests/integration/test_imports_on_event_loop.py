"""Tests which modules a running daemon imports, and that it imports subsystems in a thread."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from api.catalog import all_routes
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

MAX_ON_LOOP = 12
"""The modules that one request may import on the event loop. Each takes about a millisecond."""
OPTIONAL = (
    *("/api/formats/compose/translation", "/api/formats/kubernetes/manifests", "/api/stacks/rollbacks"),
    *("/runtime/backups/repository/pruning", "/runtime/pipelines/execution", "/hivemind/certificates/acme.py"),
    *("/httpcore2/", "/quart/", "/rich/", "/semantic_version/"),
)
RECORD = """
import sys, threading

def record(event, arguments):
    if event == "exec" and getattr(arguments[0], "co_filename", "").endswith(".py"):
        place = "loop" if threading.current_thread() is threading.main_thread() else "thread"
        print(place, arguments[0].co_filename, file=file)

file = open(sys.argv.pop(1), "a", buffering=1)
if sys.argv[1] == "daemon":
    sys.addaudithook(record)
from hivemind.__main__ import main
main()
"""


class RecordedDaemon:
    """A daemon that records each module that it imports, and whether its main thread did."""

    def __init__(self, cluster: Cluster, record: Path) -> None:
        self.cluster, self._record = cluster, record
        self.at_start = self._read()
        self._seen = len(self.at_start)

    def _read(self) -> list[str]:
        return self._record.read_text().splitlines()

    def take_imports_on_loop(self) -> list[str]:
        lines = self._read()
        new, self._seen = lines[self._seen :], len(lines)
        return [line for line in new if line.startswith("loop ")]


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RecordedDaemon]:
    folder = tmp_path_factory.mktemp("imports")
    program = (sys.executable, "-c", RECORD, str(folder / "record"))
    with Cluster(nodes=1, data_dir=folder / "cluster", program=program, executed=True) as cluster:
        with cluster.client(1) as client:
            client.get("/api/nodes").raise_for_status()
        yield RecordedDaemon(cluster, folder / "record")


def test_an_idle_daemon_has_no_optional_subsystem(daemon: RecordedDaemon) -> None:
    assert any("/api/routes/" in line for line in daemon.at_start)
    assert not [line for line in daemon.at_start if any(path in line for path in OPTIONAL)]


def test_the_routes_and_the_http_server_load_in_a_thread(daemon: RecordedDaemon) -> None:
    lines = [line for line in daemon.at_start if "/api/routes/" in line or "/hypercorn/" in line]
    assert {line.split()[0] for line in lines} == {"thread"}


def test_requests_import_little_on_the_event_loop(daemon: RecordedDaemon) -> None:
    service = {"image": "hivemind/whoami", "healthcheck": {"test": ["CMD", "true"]}}
    reads = [route.path for route in all_routes() if route.method == "GET" and not set("<{") & set(route.path)]
    assert len(reads) > 30
    with daemon.cluster.client(1) as client:

        def check(name: str) -> None:
            assert len(modules := daemon.take_imports_on_loop()) <= MAX_ON_LOOP, (name, modules)

        def count_running() -> int:
            return len(client.get("/api/containers?status=running").json()["data"]["containers"])

        client.put("/api/stacks/shop", json={"compose": {"services": {"web": service}}}).raise_for_status()
        wait_until(count_running, 60, "the replica")
        check("a deploy")
        for path in (*(f"/api{path}" for path in reads), "/api/stacks/shop/settings", "/", "/docs/"):
            # Some responses are endless streams, and others report missing parameters.
            with client.stream("GET", path):
                check(path)
        client.delete("/api/stacks/shop").raise_for_status()
        check("a removal")

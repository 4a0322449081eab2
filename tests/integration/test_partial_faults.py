"""Tests leader election on slow disks, and the quorum loss alert from the survivor of two real daemons."""

import json
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.support.apps import deploy
from tests.support.cluster import Cluster
from tests.support.leaders import catch_up, followers, leader, wait_all_voting
from tests.support.slow_disk_daemon import SWITCH
from tests.support.waiting import wait_until

SLOW_DISK = (sys.executable, "-m", "tests.support.slow_disk_daemon")
IDLE = {"image": "idle", "replicas": 0}


def list_alerts(cluster: Cluster, number: int) -> set[str]:
    with cluster.client(number) as client:
        return {alert["id"] for alert in client.get("/api/alerts").json()["data"]["alerts"]}


@pytest.mark.parametrize("awaits_alert", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_new_leader_is_elected_despite_slow_disks(tmp_path: Path, awaits_alert: bool) -> None:
    with Cluster(data_dir=tmp_path, program=SLOW_DISK) as cluster:
        wait_all_voting(cluster)
        (tmp_path / SWITCH).touch()
        deploy(cluster, 1, {"name": "before", **IDLE}, running=False)
        if awaits_alert:
            expected = {f"disk-slow.{node.name}" for node in cluster.nodes}
            wait_until(lambda: list_alerts(cluster, 1) == expected, 90, "the alerts", poll_s=1)
        old, survivors = leader(cluster), [node.number for node in followers(cluster)]
        old.kill9()
        leader(cluster, survivors, timeout_s=60)
        deploy(cluster, survivors[0], {"name": "after", **IDLE}, running=False)
        (tmp_path / SWITCH).unlink()


@pytest.fixture
def webhook() -> Iterator[tuple[int, list[dict[str, Any]]]]:
    """The port of a webhook on 127.0.0.1, and the alerts that it has received."""
    received: list[dict[str, Any]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.extend(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"])
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port, received
        server.shutdown()


@pytest.mark.soak
def test_the_survivor_of_two_nodes_alerts_on_the_lost_quorum(
    tmp_path: Path, webhook: tuple[int, list[dict[str, Any]]]
) -> None:
    """CI has this case in tests/sim/cluster/test_partial_faults.py."""
    port, received = webhook
    with Cluster(data_dir=tmp_path, nodes=2, options=["--allowed-targets", "127.0.0.1"]) as cluster:
        receiver = {"name": "ops", "webhook": {"url": f"http://127.0.0.1:{port}/"}, "min_severity": "critical"}
        with cluster.client(1) as client:
            assert client.post("/api/alert-receivers", json=receiver).status_code == 201
        catch_up(cluster)
        voter = cluster.node(1)
        voter.kill9()
        wait_until(lambda: list_alerts(cluster, 2) == {"quorum-lost"}, 60, "the alert", poll_s=1)
        assert voter.name in cluster.cli(2, "status").stderr
        wait_until(lambda: received, 60, "the notification")
        assert voter.name in received[0]["annotations"]["summary"]

        voter.start()
        wait_until(lambda: received[1:], 60, "the end of the alert")
        expected = [("quorum-lost", "firing"), ("quorum-lost", "resolved")]
        assert [(each["fingerprint"], each["status"]) for each in received] == expected

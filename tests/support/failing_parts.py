"""Raises an error in each part of a `failing_daemon` in turn, and checks what the cluster shows."""

import sys
from pathlib import Path
from typing import Any

import httpx2

from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

PROGRAM = (sys.executable, "-m", "tests.support.failing_daemon")
_NOT_YET = (httpx2.TransportError,)


def count_runs(data_dir: Path) -> dict[str, int]:
    """Return how often each part has started. The daemon itself lists its parts, so that a new one is included."""
    return {path.stem: len(path.read_text().splitlines()) for path in sorted(data_dir.glob("parts/*.runs"))}


def read_events(cluster: Cluster, number: int, kind: str) -> dict[str, dict[str, Any]]:
    """Return the data of the events of one type about alerts, by the alert's id."""
    with cluster.client(number, timeout_s=30) as client:
        answer = client.get("/api/events", params={"types": kind, "limit": 1000})
    assert answer.status_code == 200, answer.text
    return {event["data"]["id"]: event["data"] for event in answer.json()["data"]["events"]}


def fail_each_component(cluster: Cluster, number: int, data_dir: Path) -> list[str]:
    """Fail all parts of a node, wait until each has had an alert and runs again, and return their names.

    `data_dir` is the node's, as this process sees it.
    """
    node, before = cluster.node(number), count_runs(data_dir)
    for part in before:
        alert = f"part-failed.{node.name}.{part}"
        (data_dir / "parts/order").write_text(part)
        (data_dir / "parts/order").rename(data_dir / "parts/fail")
        if part == "api":
            # The error ends the requests in flight.
            wait_until(lambda: count_runs(data_dir)["api"] > before["api"], 60, "the API starts again", poll_s=0.05)

        def is_announced(alert: str = alert) -> bool:
            assert node.is_running(), node.log_tail(60)
            return alert in read_events(cluster, number, "alert_created")

        wait_until(is_announced, 60, f"the alert {alert}", errors=_NOT_YET, poll_s=0.05)
        message = read_events(cluster, number, "alert_created")[alert]["message"]
        assert f"component {part} is failing (KeyError in " in message
        assert "secret" not in message

    def have_recovered() -> bool:
        with cluster.client(number, timeout_s=30) as client:
            return bool(client.get("/api/health").json()["data"]["failing_parts"] == [])

    wait_until(have_recovered, 60, "no part fails", errors=_NOT_YET)
    alerts = {f"part-failed.{node.name}.{part}" for part in before}
    wait_until(lambda: alerts <= read_events(cluster, number, "alert_resolved").keys(), 60, "all alerts are resolved")
    # A part that cannot run a second time would have started more often.
    assert count_runs(data_dir) == {part: runs + 1 for part, runs in before.items()}
    return list(before)

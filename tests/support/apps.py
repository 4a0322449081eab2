"""Apps on a cluster of real daemons: deploying them, waiting for replicas, and counting their processes."""

import random
from typing import Any

import httpx2
import psutil

from consensus.model.container_findings import ABOUT_PORTS
from hivemind.progress.diagnosis import has_finding
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

NOT_YET = (httpx2.TransportError,)


class Sleeper:
    """An app whose replicas run `sleep` with a unique argument, by which their processes can be counted."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.seconds = str(random.randint(10**6, 10**9))

    def body(self, replicas: int, **more: Any) -> dict[str, Any]:
        """The request body for ``POST /deploy``."""
        command = ["sleep", self.seconds]
        return {"name": self.name, "image": "sleeper", "command": command, "replicas": replicas, **more}

    def processes(self) -> dict[int, float]:
        """Pids of the replicas that run on this machine, with their start times."""
        start_times = {}
        for process in psutil.process_iter():
            try:
                if process.cmdline() == ["sleep", self.seconds] and process.status() != psutil.STATUS_ZOMBIE:
                    start_times[process.pid] = process.create_time()
            except psutil.Error:
                continue
        return start_times


def deploy(cluster: Cluster, number: int, body: dict[str, Any], *, running: bool = True) -> list[str]:
    """Deploy an app through node `number`, and return its container ids.

    With `running`, wait until this node shows all replicas as running."""
    with cluster.client(number, timeout_s=30) as client:
        answer = client.post("/api/deploy", json=body)
        assert answer.status_code == 201, answer.text
    if running:
        wait_running(cluster, number, body["name"], body["replicas"])
    ids: list[str] = answer.json()["data"]["container_ids"]
    return ids


def delete(cluster: Cluster, number: int, name: str) -> None:
    with cluster.client(number, timeout_s=30) as client:
        answer = client.delete(f"/api/apps/{name}")
        assert answer.status_code == 200, answer.text


def containers(cluster: Cluster, number: int, app: str) -> list[dict[str, Any]]:
    """The containers of an app in the list of node `number`."""
    with cluster.client(number, timeout_s=30) as client:
        answer = client.get("/api/containers", params={"app": app, "limit": 1000})
        assert answer.status_code == 200, answer.text
        items: list[dict[str, Any]] = answer.json()["data"]["containers"]
        return items


def is_up(container: dict[str, Any]) -> bool:
    """Return whether the container runs, and does not wait for its routed or published ports."""
    return container["status"] == "running" and not has_finding(container, *ABOUT_PORTS)


def wait_running(cluster: Cluster, number: int, app: str, replicas: int, timeout_s: float = 60.0) -> None:
    """Wait until a node shows exactly `replicas` containers of the app, all of them up."""

    def complete() -> bool:
        shown = containers(cluster, number, app)
        seen[:] = [(item["id"], item["node_id"], item["status"], item["message"]) for item in shown]
        return len(shown) == replicas and all(map(is_up, shown))

    seen: list[tuple[str, ...]] = []
    try:
        wait_until(complete, timeout_s, f"{replicas} replicas of {app} run", errors=NOT_YET, poll_s=0.1)
    except AssertionError as error:
        raise AssertionError(f"{error}; last: {seen}") from None

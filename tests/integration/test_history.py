"""Tests the history that nodes keep: logs of removed replicas, and recent resource usage."""

from typing import Any

from tests.support.apps import NOT_YET, delete, deploy
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

SCRIPT = 'echo "GET / 200"; echo "GET /pay 500" >&2; trap "echo bye; exit 0" TERM; while :; do sleep 0.1; done'


def test_logs_and_usage_of_removed_replicas_remain_available(three: Cluster) -> None:
    """Any node answers for all, also after the app is gone."""
    deploy(three, 1, {"name": "shop", "image": "sh", "command": ["sh", "-c", SCRIPT], "replicas": 3})

    def usage(by: str) -> dict[str, dict[str, Any]]:
        with three.client(3, timeout_s=30) as client:

            def of_all_nodes() -> Any:
                answer = client.get("/api/history", params={"by": by, "step": "15s"}).json()["data"]
                return None if answer["problems"] else answer

            answer = wait_until(of_all_nodes, 30, "the figures of all nodes")
        return {row["name"]: row for row in answer["series"]}

    def measured() -> bool:
        return any(usage("app").get("shop", {}).get("cpu", ())) and len(usage("container")) == 3

    wait_until(measured, 90, "the figures of the first slot", errors=NOT_YET, poll_s=0.5)
    assert any(usage("app")["shop"]["memory"])
    assert usage("node").keys() == {node.name for node in three.nodes}
    delete(three, 1, "shop")

    def logs(*arguments: str) -> list[str]:
        done = three.cli(2, "logs", *arguments)
        assert done.returncode == 0, done.stderr
        return sorted((done.stdout + done.stderr).splitlines())

    wait_until(lambda: len(logs("shop", "--previous", "--grep", "bye")) == 3, 60, "their last lines", poll_s=0.5)
    failed = logs("shop", "--previous", "--since", "5m", "--grep", "/pay 5")
    assert [line.partition(" | ")[2] for line in failed] == ["GET /pay 500"] * 3
    container_id = failed[0].partition(" | ")[0]
    assert logs(container_id, "--tail", "1", "-g", "BYE", "-i") == ["bye"]
    assert three.cli(2, "logs", "shop").returncode != 0

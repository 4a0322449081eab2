"""Tests that a container ends before its successor starts if both write to the same volume.

The program of these tests ends slowly, and logs its start and its end. It is updated, restarted, deleted and deployed
again.
"""

from pathlib import Path
from typing import Any

from tests.support.apps import delete, deploy
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

WRITER = """
log=./data/log
trap 'sleep 1; echo "end $$" >> $log; exit 0' TERM
echo "begin $$" >> $log
while :; do sleep 0.05; done
"""


def make_deploy_body(name: str) -> dict[str, Any]:
    return {
        "name": name,
        "image": "writer",
        "command": ["sh", "-c", WRITER],
        "replicas": 1,
        "volumes": [{"name": "ledger", "mount_path": "/data"}],
        "stop_grace_period": "30s",
    }


def test_containers_writing_to_one_volume_never_overlap(three: Cluster) -> None:
    def lines() -> list[list[str]]:
        logs = Path(three.data_dir).glob("*/engine/volumes/*-ledger-*/data/log")
        return [line.split() for log in logs for line in log.read_text().splitlines()]

    def begun(count: int) -> None:
        wait_until(lambda: sum(word == "begin" for word, _ in lines()) == count, 30, f"writer {count}")

    deploy(three, 1, make_deploy_body("first"))
    begun(1)
    with three.client(2, timeout_s=30) as client:
        change = client.put("/api/apps/first", json={**make_deploy_body("first"), "env": {"V": "2"}})
        assert change.status_code == 200, change.text
        begun(2)
        wait_until(lambda: client.get("/api/apps/first").json()["data"]["status"] == "running", 30, "the update's end")
        assert client.post("/api/restart", json={"name": "first"}).status_code == 200
        begun(3)
    delete(three, 3, "first")
    deploy(three, 1, make_deploy_body("second"), running=False)
    begun(4)
    delete(three, 1, "second")
    wait_until(lambda: lines()[-1][0] == "end", 30, "the last writer's end")
    entries = lines()
    assert [word for word, _ in entries] == ["begin", "end"] * 4
    assert all(one[1] == other[1] for one, other in zip(entries[::2], entries[1::2], strict=True))

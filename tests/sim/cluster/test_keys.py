"""Tests the rotation of gossip keys and secret encryption keys without daemon restarts."""

import json
import re
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest

from tests.support.leaders import NOT_YET, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PROBES_S = 1.5
"""Each node probes another once a second."""


def list_keys(cluster: SimulatedCluster, number: int, *arguments: str) -> Any:
    done = cluster.cli(number, "cluster", "keys", *arguments, "-o", "json")
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


def count_undecryptable_packets(cluster: SimulatedCluster) -> list[float]:
    """The number of packets that each node could not decrypt."""
    return [read_metric(cluster, node.number, "gossip_packets_rejected_total") for node in cluster.nodes]


def read_metric(cluster: SimulatedCluster, number: int, name: str) -> float:
    with cluster.client(number) as client:
        found = re.search(rf"^hivemind_{name} (\S+)$", client.get("/api/metrics").text, re.MULTILINE)
    assert found is not None, name
    return float(found[1])


def test_keys_are_rotated_without_losing_packets(three: SimulatedCluster) -> None:
    names = sorted(node.name for node in three.nodes)
    before = count_undecryptable_packets(three)
    [old] = [key["fingerprint"] for key in list_keys(three, 1, "ls")]
    new = list_keys(three, 2, "install")["fingerprint"]
    refused = three.cli(3, "cluster", "keys", "remove", old)
    assert refused.returncode == 7, "the key in use"
    assert "use another one first" in refused.stderr
    list_keys(three, 3, "use", new)
    time.sleep(PROBES_S)
    list_keys(three, 1, "remove", old)
    time.sleep(PROBES_S)
    assert [(key["fingerprint"], key["used_by"], key["held_by"]) for key in list_keys(three, 2, "ls")] == [
        (new, names, names)
    ]
    rotated = list_keys(three, 1, "rotate")["fingerprint"]
    assert rotated != new
    time.sleep(PROBES_S)
    assert count_undecryptable_packets(three) == before
    assert read_metric(three, 1, "gossip_rtt_seconds_count") > 0


def test_a_node_that_was_down_gets_the_new_key_and_stores_it(three: SimulatedCluster) -> None:
    away = three.node(3)
    away.sigterm()
    wait_until(lambda: read_metric(three, 1, 'gossip_members{state="alive"}') == 2, 30, "it is gone", poll_s=1)
    new = list_keys(three, 1, "rotate")["fingerprint"]
    away.start()
    wait_all_voting(three)
    wait_until(lambda: [k["fingerprint"] for k in list_keys(three, 3, "ls")] == [new], 20, "one key everywhere")
    for node in three.nodes:
        node.sigterm()
    for node in three.nodes:
        node.start()
    wait_all_voting(three)
    assert [key["fingerprint"] for key in list_keys(three, 1, "ls")] == [new], "kept over a restart of all"
    assert count_undecryptable_packets(three) == [0.0] * 3


def test_secrets_are_readable_after_rotations_and_never_stored_in_plaintext(
    three: SimulatedCluster, tmp_path: Path
) -> None:
    """A lost node gets the new key when it returns, and a backup can be read with the keys of any node."""
    value, file, backup = "hunter2 in a test", tmp_path / "value.txt", tmp_path / "backup"
    file.write_text(f"{value}\n")

    def run(number: int, *arguments: str) -> str:
        done = three.cli(number, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    assert "The newline at the end was removed" in run(1, "secret", "create", "token", str(file))
    away = three.node(3)
    away.kill9()

    def is_lost() -> bool:
        with three.client(1) as client:
            return bool(client.get(f"/api/nodes/{away.name}").json()["data"]["status"] == "lost")

    wait_until(is_lost, 60, "it is lost", errors=NOT_YET, poll_s=1)
    run(1, "cluster", "rotate-secrets-key")
    run(2, "cluster", "rotate-secrets-key")
    away.start()
    three.wait_ready([3])
    assert "already has this value" in run(3, "secret", "update", "token", str(file)), "node 3 can read it"
    wait_all_voting(three)
    assert json.loads(run(3, "secret", "info", "token", "-o", "json"))["versions"] == [1]
    run(1, "admin", "backup", str(backup))
    restored = run(
        1, "admin", "restore", str(backup), "--data-dir", str(tmp_path / "new"), "--key-from", str(away.data_dir)
    )
    assert "hivemind secret update" not in restored
    assert stored_in(three.data_dir, "token"), "the name"
    assert stored_in(three.data_dir, value) == stored_in(backup, value) == []


def stored_in(place: Path, text: str) -> list[str]:
    """The files that contain `text`. Unlike Python, grep goes on if the daemons remove some meanwhile."""
    search = ["grep", "-rlF", "--devices=skip", "--", text, str(place)]
    return subprocess.run(search, capture_output=True, text=True, check=False).stdout.splitlines()

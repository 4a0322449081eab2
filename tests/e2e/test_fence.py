"""Tests fencing of a volume's writer, on hosts with real engines."""

import signal
import time

import pytest

from consensus.model.volume_group import LEASE_S
from runtime import labels
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.timeout(900)]
APP = {
    "name": "db",
    "image": "busybox:local",
    "command": ["sh", "-c", "echo row > /data/rows; exec busybox httpd -f -p 8000 -h /data"],
    "volumes": [{"name": "data", "mount_path": "/data"}],
    "ports": [{"container_port": 8000}],
    "health_check": {"tcp": {"port": 8000}, "interval": "1s", "timeout": "1s"},
    "stop_grace_period": "200ms",
}


@pytest.mark.guarantee
def test_a_writer_responds_only_while_it_has_a_lease(tmp_path, figure):
    with Lab(3) as lab, LabCluster(lab, data_dir=tmp_path / "cluster", options=["--pool-max-size", "512Mi"]) as cluster:
        _check(cluster, figure)


def _check(cluster, figure):
    def wait(condition, what):
        return wait_until(condition, 120, what, errors=NOT_YET)

    def read_replication(number):
        return cluster.get(number, "/volumes/data")["replication"] or {}

    def is_protected(number):
        replication = read_replication(number)
        return replication.get("fenced") and replication["ready"] == 2

    def find_replica(number):
        return next((each for each in cluster.containers(number, "db") if each["health"]["status"] == "healthy"), None)

    def answers(node, replica):
        url = f"http://{replica['ip_address']}:8000/rows"
        return (
            node.host.exec("curl", "--silent", "--noproxy", "*", "--max-time", "1", url, check=False).strip() == "row"
        )

    def list_running(node):
        running = (each for each in node.inspect_all(app="db") if each["State"]["Running"])
        return {labels.side_container_name(each["Config"]["Labels"][labels.TASK]): each for each in running}

    def keeps_answering(node, replica):
        until_s = time.monotonic() + 1.2 * LEASE_S
        while time.monotonic() < until_s:
            assert answers(node, replica)
            time.sleep(0.5)

    # A container that runs already gets its fence in place.
    cluster.cli_json(1, "volume", "create", "data", "--copies", "2", "--failover", "manual")
    cluster.post(1, "/deploy", APP)
    replica = wait(lambda: find_replica(1), "the replica")
    node = cluster.node(cluster.number_of(replica["node_id"]))
    others = [number for number in cluster.numbers if number != node.number]
    cluster.cli_json(1, "volume", "update", "data", "--failover", "auto")
    wait(lambda: is_protected(1), "the fence")
    assert list_running(node).keys() == {""}
    assert answers(node, replica)

    # Its next start is behind a holder.
    node.host.docker("kill", list_running(node)[""]["Id"])
    wait(lambda: list_running(node).keys() == {"", "_network"}, "the holder")
    replica = wait(lambda: (found := find_replica(node.number)) and answers(node, found) and found, "the restart")
    started = {name: each["State"]["StartedAt"] for name, each in list_running(node).items()}

    # Without a leader the traffic pauses, and the health check restarts nothing.
    for number in others:
        cluster.node(number).signal(signal.SIGSTOP)
    wait(lambda: not answers(node, replica), "the end of the lease")
    wait(lambda: "replica_fenced" in node.log.read_text(), "the log")
    time.sleep(6)
    for number in others:
        cluster.node(number).sigcont()
    wait(lambda: answers(node, replica), "the next lease")
    cluster.wait_ready(cluster.numbers)

    # A daemon that announces its restart gets a long lease, and the next one shortens it.
    node.signal(signal.SIGTERM)
    node.wait()
    keeps_answering(node, replica)
    began_s = time.monotonic()
    node.start()
    pid = str(list_running(node)[""]["State"]["Pid"])

    def read_rule():
        return node.host.exec(
            "nsenter", "-n", "-t", pid, *["nft", "list", "chain", "inet", "hivemind_fence", "inbound"]
        )

    last = read_rule()
    wait(lambda: read_rule() != last, "the first renewal")
    figure(f"a daemon renewed its lease {time.monotonic() - began_s:.1f} s after its start")
    cluster.wait_ready(cluster.numbers)
    wait(lambda: is_protected(node.number), "the copy")
    # The lease from the stop may still count. When that ends, a copy from before the stop is beyond `max_loss`.
    ready_s = time.monotonic()

    def has_new_round():
        lags = [each["lag_s"] for each in read_replication(node.number)["copies"] if each["lag_s"] is not None]
        return lags and max(lags) < time.monotonic() - ready_s

    wait(has_new_round, "a round of the new daemon")
    assert started == {name: each["State"]["StartedAt"] for name, each in list_running(node).items()}

    # A frozen daemon is fenced before its successor answers, and stays so.
    node.signal(signal.SIGSTOP)
    began_s = time.monotonic()
    node.host.exec("nft", "flush", "ruleset")
    successor = wait(lambda: (found := find_replica(others[0])) and found["node_id"] != node.name and found, "a copy")
    figure(f"a copy served {time.monotonic() - began_s:.1f} s after the writer's daemon froze")
    assert list_running(node).keys() == {"", "_network"}
    assert not answers(node, replica)
    heir = cluster.node(cluster.number_of(successor["node_id"]))
    assert answers(heir, successor)
    node.sigcont()

    def has_ended():
        assert not answers(node, replica)
        return not list_running(node)

    wait_until(has_ended, 120, "the end of the old writer", errors=NOT_YET, poll_s=0.05)

    # The fence goes with the automatic failover.
    wait(lambda: is_protected(heir.number), "the new writer's fence")
    cluster.cli_json(heir.number, "volume", "update", "data", "--failover", "manual")
    pid = str(list_running(heir)[""]["State"]["Pid"])
    wait(lambda: "fence" not in heir.host.exec("nsenter", "-n", "-t", pid, "nft", "list", "tables"), "no fence")
    assert answers(heir, successor)

"""Tests what a cluster reports after `admin recover` has discarded the newer log of the two other nodes."""

import re
import shlex
import time

import pytest

from tests.sim.cluster.test_partial_faults import WEB, read_alerts, read_data, send_write, wait_healthy
from tests.support.apps import containers, deploy
from tests.support.leaders import wait_all_voting
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def read_index(cluster, number, query=""):
    with cluster.client(number, timeout_s=90) as client:
        return int(client.get(f"/api/apps{query}").raise_for_status().headers["X-Hivemind-Index"])


@pytest.fixture
def cluster(simulate):
    """Node 1 is recovered, with one of three services. `lost_index` is the others' last index; `outage` is node 2's."""
    cluster = simulate(nodes=3, seed=1)
    wait_all_voting(cluster)
    for number in (1, 2, 3):
        deploy(cluster, 1, WEB | {"name": f"web-{number}", "replicas": 1})
    assert len({each["node_id"] for number in (1, 2, 3) for each in containers(cluster, 1, f"web-{number}")}) == 3
    survivor, faults = cluster.node(1), Faults(cluster)
    survivor.sigterm()
    for _ in range(40):
        send_write(cluster, 2).raise_for_status()
    cluster.lost_index = read_index(cluster, 2)
    cluster.outage = faults.power_off(2)
    faults.power_off(3)
    done = cluster.cli(1, "admin", "recover", "--yes", "--from", str(survivor.data_dir))
    assert done.returncode == 0, done.stderr
    survivor.start()
    cluster.wait_ready([1])
    return cluster


def test_the_api_index_does_not_decrease_and_blocking_reads_on_an_old_index_return(cluster):
    began_s = time.monotonic()
    assert read_index(cluster, 1, f"?wait={cluster.lost_index}&timeout=60s") > cluster.lost_index
    assert time.monotonic() - began_s < 1

    time.sleep(60)
    index, began_s = read_index(cluster, 1), time.monotonic()
    assert read_index(cluster, 1, f"?wait={index}&timeout=2s") == index
    assert time.monotonic() - began_s >= 2


def test_the_status_names_the_recovery_and_its_advice_heals_the_cluster(cluster):
    wait_until(lambda: "mass-node-loss" in read_alerts(cluster, 1), 60, "the alert", poll_s=1)
    time.sleep(30)
    services = read_data(cluster, 1, "/health")["components"]["services"]
    assert [services[name] for name in ("status", "healthy", "unhealthy")] == ["degraded", 1, 2]
    status = " ".join(cluster.cli(1, "status").stderr.split())
    assert ("admin recover" in status, "network" in status) == (True, False), status

    (command,) = re.findall("`hivemind (node rm [^`]*)`", read_alerts(cluster, 1)["mass-node-loss"])
    done = cluster.cli(1, *shlex.split(command))
    assert done.returncode == 0, done.stderr
    wait_healthy(cluster)


def test_starting_a_pre_recovery_node_raises_no_reverted_disk_alert(cluster):
    old = cluster.node(2)
    cluster.outage.heal()
    assert old.wait(120) != 0
    assert "hivemind admin backup --from" in old.log_tail(5)
    time.sleep(10)
    assert "node_predates_recovery" in cluster.node(1).log_tail(200)
    assert [name for name in read_alerts(cluster, 1) if name.startswith("disk-reverted")] == []

"""Tests restoring a cluster from its backup on the same hosts, following the manual."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.clusters import Clusters
from tests.e2e.lab_cluster import LabCluster
from tests.e2e.reached import count_responses
from tests.integration.test_certificates import wait_until_served
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy, pytest.mark.soak, pytest.mark.timeout(900)]

SERVE_HOSTNAME = ["httpd", "-f", "-p", "8080", "-h", "/etc"]
DOMAIN = "shop.internal"


@pytest.fixture
def cluster(lab: Lab, clusters: Clusters, tmp_path: Path) -> Iterator[LabCluster]:
    """A cluster of its own, because only the founder may have the settings of the network."""
    clusters.stop()
    network = ("--overlay-range", "10.94.0.0/16", "--service-range", "10.95.0.0/16")
    options = {1: (*network, "--overlay-encryption", "wireguard")}
    with LabCluster(lab, data_dir=tmp_path / "cluster", node_options=options) as running:
        yield running


@pytest.mark.parametrize("reboots", [True, False])
def test_the_network_and_the_domains_work_after_a_restore(cluster: LabCluster, tmp_path: Path, reboots: bool) -> None:
    """Without a reboot, the old nodes' HAProxy still has the ports."""
    first, backup = cluster.node(1), str(tmp_path / "cluster.backup")

    def run(*words: str) -> str:
        done = cluster.cli(1, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def read_ca() -> str:
        return run("admin", "ca", "--data-dir", str(first.data_dir))

    ports = [{"container_port": 8080, "host_port": 8088}]
    web = {"name": "web", "image": "busybox:local", "mode": "global", "command": SERVE_HOSTNAME, "ports": ports}
    cluster.post(1, "/deploy", {**web, "stop_grace_period": "200ms", "routes": [{"domain": DOMAIN}]})
    cluster.wait_running(1, "web", 3)
    old_ca = read_ca()
    wait_until_served(cluster.nodes, DOMAIN, old_ca)
    run("admin", "backup", backup)
    shutil.copytree(first.data_dir / "identity", tmp_path / "keys/identity")

    for node in map(cluster.node, cluster.numbers):
        if reboots:
            node.host.kill_host()
            node.host.start_host()
            node.host.start_engine()
        else:
            node.sigterm()
        shutil.rmtree(node.data_dir)
        node.host.docker("rm", "-f", *node.host.docker("ps", "-aq", "--filter", "label=hivemind.cluster").split())
    options = ("--data-dir", str(first.data_dir), "--key-from", str(tmp_path / "keys"), "--name", first.name)
    assert "10.94.0.0/16, services 10.95.0.0/16, encryption wireguard" in run("admin", "restore", backup, *options)
    first.start()
    cluster.wait_ready([1])
    (cluster.data_dir / "join-token").write_text(cluster.join_token())
    for node in cluster.nodes[1:]:
        node.start()
    cluster.wait_ready(cluster.numbers)

    addresses = {each["node_id"]: each["ip_address"] for each in cluster.wait_running(1, "web", 3)}
    assert all(address.startswith("10.94.") for address in addresses.values()), (addresses, cluster.get(1, "/overlay"))
    assert cluster.get(1, "/services/web")["virtual_ip"].startswith("10.95.")
    assert cluster.get(1, "/overlay")["encryption"] == "wireguard"
    wait_until(lambda: len(count_responses(first.address, 8088, 9)) == 3, 60, "answers of the replicas on all hosts")
    assert read_ca() != old_ca
    wait_until_served(cluster.nodes, DOMAIN, read_ca())

"""Tests app networking on hosts with a typical firewall, MTU and LAN configuration."""

import re
from pathlib import Path

import pytest

from tests.e2e.lab_cluster import LabCluster, LabNode
from tests.e2e.reached import PUBLISHED, deploy_web, failures
from tests.lab.commands import LabError
from tests.lab.host_network import Firewall, HostNetwork
from tests.lab.lab import Lab
from tests.lab.place import fresh_place
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

_COMBINED = HostNetwork(forwards=False, firewall=Firewall.UFW, mtu=1450)


def test_an_app_is_reachable_despite_a_firewall_a_small_mtu_and_a_colliding_lan(tmp_path: Path) -> None:
    """Also through the proxy, and after a reload of the firewall. The LAN is within the overlay's default range, and
    Docker has enabled forwarding itself."""
    place = fresh_place("10.244")
    with Lab(2, network=_COMBINED, place=place) as lab, LabCluster(lab, data_dir=tmp_path) as cluster:
        web = deploy_web(cluster, 2)
        wait_until(lambda: not failures(cluster, web), 60, "a reachable app")
        lab.host(1).reload_firewall()
        wait_until(lambda: not failures(cluster, web), 60, "a reachable app after the firewall's reload")
        with cluster.client(1) as client:
            client.put("/api/services/web", json={"load_balancing_strategy": "least-connections"}).raise_for_status()
        wait_until(
            lambda: all(map(_redirects_to_proxy, map(cluster.node, cluster.numbers))),
            60,
            "the proxy",
            errors=(LabError,),
        )
        wait_until(lambda: not failures(cluster, web), 60, "an app that is reachable through the proxy")


def _redirects_to_proxy(node: LabNode) -> bool:
    """Whether the node's kernel redirects the published port to the proxy."""
    chain = node.host.exec("nft", "list", "chain", "ip", "hivemind", f"published_tcp_{PUBLISHED}")
    return re.search(rf"dnat to [0-9.]+\.1:{PUBLISHED}$", chain, re.MULTILINE) is not None


@pytest.mark.soak
def test_a_firewall_that_blocks_the_resolver_is_reported_with_the_port(tmp_path: Path) -> None:
    network = HostNetwork(firewall=Firewall.NFTABLES)
    with Lab(2, network=network) as lab, LabCluster(lab, data_dir=tmp_path) as cluster:
        deploy_web(cluster, 2)

        def messages() -> list[str]:
            return [each["overlay_message"] for each in cluster.get(1, "/overlay")["nodes"]]

        wait_until(lambda: all("open 53/udp and 53/tcp" in message for message in messages()), 60, "the port")
        for host in lab.hosts:
            host.exec(
                "nft", "add rule inet firewall input iifname hivemind0 meta l4proto { tcp, udp } th dport 53 accept"
            )
        wait_until(lambda: messages() == ["", ""], 60, "a connected overlay")

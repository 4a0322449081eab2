"""Tests the probe that detects whether a real bridge filters packets, in a private network namespace."""

import socket
import subprocess

import pytest

from runtime.network.nft import bridge_probe
from runtime.network.nft.ruleset import IPV6
from tests.runtime.network.nft.test_large_rulesets import needs_kernel

pytestmark = [needs_kernel, pytest.mark.usefixtures("own_network")]


def sh(script: str) -> str:
    return subprocess.run(["sh", "-ec", script], check=True, capture_output=True, text=True).stdout


def test_ipv6_filtering_is_probed_separately() -> None:
    sh("ip link add name br0 type bridge; ip link set dev br0 up")
    sh("echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables; echo 1 > /proc/sys/net/bridge/bridge-nf-call-ip6tables")
    assert bridge_probe.probe("br0", IPV6) is None
    sh("echo 0 > /proc/sys/net/bridge/bridge-nf-call-ip6tables")
    assert bridge_probe.probe("br0") is None
    assert "IPv6 packets pass bridge br0 unfiltered" in bridge_probe.probe("br0", IPV6)
    assert sh("nft list tables") == ""


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_a_protocol_that_bypasses_the_rules_is_detected(protocol: str) -> None:
    """Packets that connection tracking ignores do not pass the rules of networks."""
    sh("ip link add name br0 type bridge; ip link set dev br0 up")
    sh("echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables")
    sh("nft 'add table ip other; add chain ip other early { type filter hook prerouting priority raw; }'")
    sh(f"nft add rule ip other early meta l4proto {protocol} notrack")
    assert "unfiltered" in (bridge_probe.probe("br0") or "")


def test_the_probe_result_depends_only_on_real_packets(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "cannot run" in bridge_probe.probe("br0")
    sh("ip link add name br0 type bridge; ip link set dev br0 up")
    sh("echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables")
    links = socket.if_nameindex()
    assert bridge_probe.probe("br0") is None
    sh("echo 0 > /proc/sys/net/bridge/bridge-nf-call-iptables")
    assert "unfiltered" in bridge_probe.probe("br0")
    assert (socket.if_nameindex(), sh("nft list tables")) == (links, "")
    sh("echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables")
    sh("nft 'add table ip wall; add chain ip wall closed { type filter hook forward priority 0; policy drop; }'")
    monkeypatch.setattr(bridge_probe, "_TIMEOUT_S", 0.3)
    assert "inconclusive" in bridge_probe.probe("br0")

"""The probe of a real bridge, in a network namespace of the test's own."""

from __future__ import annotations

import socket
import subprocess

import pytest

from runtime.network.nft import bridge_probe
from tests.runtime.network.nft.test_large_rulesets import needs_kernel

pytestmark = [needs_kernel, pytest.mark.usefixtures("own_network")]


def sh(script: str) -> str:
    return subprocess.run(["sh", "-ec", script], check=True, capture_output=True, text=True).stdout


def test_only_packets_decide(monkeypatch: pytest.MonkeyPatch) -> None:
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
    monkeypatch.setattr(bridge_probe, "_LONGEST_S", 0.3)
    assert "inconclusive" in bridge_probe.probe("br0")

"""Tests which netlink notifications of the real kernel count as deletions of overlay objects."""

import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.network.overlay import deletion_notifications

_SCRIPT = """
import subprocess, sys, trio, trio.testing
from runtime.network.overlay.kernel import HostKernel
from runtime.network.overlay.wireguard_keys import TunnelKey

async def main():
    lost = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(HostKernel(TunnelKey("", "")).watch, lambda: lost.set())
        await trio.testing.wait_all_tasks_blocked(0.05)
        for step in sys.argv[1:]:
            expected, line = step.split(" ", 1)
            lost = trio.Event()
            subprocess.run(line.split(), check=True)
            with trio.move_on_after(20 if expected == "loss" else 0.3):
                await lost.wait()
            # The step's other notifications must not count for the next one.
            await trio.testing.wait_all_tasks_blocked(0.05)
            print("loss" if lost.is_set() else "quiet", line)
        nursery.cancel_scope.cancel()

trio.run(main)
"""


@pytest.mark.lab
def test_overlay_deletions_are_detected_and_container_starts_and_stops_are_ignored() -> None:
    steps = [
        "loss ip link add name hivemind0 type bridge",
        "quiet ip addr add 10.9.0.1/24 dev hivemind0",
        "quiet ip link set hivemind0 up",
        "quiet ip link add cable0 type veth peer name cable1",
        "quiet ip link set cable0 master hivemind0 up",
        "quiet ip link set cable1 up",
        "quiet ip route add 10.9.1.0/24 dev cable1",
        "quiet ip neigh add 10.9.0.7 lladdr 02:00:00:00:00:07 dev cable1",
        "quiet iptables -t raw -A PREROUTING -d 10.9.0.7 -j DROP",
        "quiet iptables -t raw -D PREROUTING -d 10.9.0.7 -j DROP",
        "quiet ip link del cable0",
        "loss iptables -N HIVEMIND-OVERLAY -t mangle",
        "quiet iptables -t mangle -A HIVEMIND-OVERLAY -j ACCEPT",
        "loss iptables -t mangle -D HIVEMIND-OVERLAY -j ACCEPT",
        "loss iptables -N DOCKER-USER",
        "loss iptables -A DOCKER-USER -j DROP",
        "loss nft flush ruleset",
        "loss ip addr del 10.9.0.1/24 dev hivemind0",
        "loss ip link set hivemind0 down",
        "loss ip link del hivemind0",
    ]
    command = ["unshare", "--net", sys.executable, "-c", _SCRIPT]
    done = subprocess.run([*command, *steps], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == steps


@given(st.binary(max_size=200), st.sampled_from([16, 17, 21, 25, 29, 0x0A02, 0x0A03, 0x0A05, 0x0A06, 0x0A08]))
def test_random_datagrams_are_accepted(body: bytes, kind: int) -> None:
    header = (16 + len(body)).to_bytes(4, sys.byteorder) + kind.to_bytes(2, sys.byteorder) + bytes(10)
    for datagram in (header + body, body, header):
        assert deletion_notifications.reports_link_or_route_deletion(datagram, lambda index: None) in (True, False)
        assert deletion_notifications.reports_rule_deletion(datagram) in (True, False)

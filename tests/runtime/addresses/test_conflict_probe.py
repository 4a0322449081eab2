"""Tests IP address conflict detection, on a link to a second real network namespace."""

import socket
import subprocess

import psutil
import pytest

from runtime.addresses.conflict_probe import probe_for_address_conflict
from runtime.addresses.rpcs import ProbeRequest, ProbeResult
from runtime.network.namespaces import run_in_new_netns
from tests.lab.commands import wait_for
from tests.runtime.network.conftest import own_network  # noqa: F401

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("own_network")]

NEIGHBOUR = "02:00:00:00:00:08"


def sh(script, **options):
    return subprocess.run(["sh", "-ec", script], check=True, capture_output=True, text=True, **options).stdout


@pytest.fixture(autouse=True)
def lan(own_network):  # noqa: F811
    with open("/proc/thread-self/ns/net") as home:

        def set_up():
            sh(
                f"ip link add far address {NEIGHBOUR} type veth peer name eth0 netns /proc/self/fd/{home.fileno()};"
                "ip address add 192.0.2.8/24 dev far; ip address add 2001:db8::8/64 dev far nodad; ip link set far up",
                pass_fds=[home.fileno()],
            )
            return socket.socket()

        # The socket keeps the neighbour's namespace alive.
        with run_in_new_netns(set_up):
            sh("ip address add 192.0.2.7/24 dev eth0; ip address add 2001:db8::7/64 dev eth0 nodad")
            sh("ip link set lo up; ip link set eth0 up")
            # The kernel notes a carrier up to a second later.
            wait_for(lambda: psutil.net_if_stats()["eth0"].isup, 30, "the carrier of eth0")
            yield


@pytest.mark.parametrize(
    ("used", "free", "subnet"),
    [("192.0.2.8", "192.0.2.50", "192.0.2.0/24"), ("2001:db8::8", "2001:db8::50", "2001:db8::/64")],
)
async def test_only_an_address_that_a_neighbour_has_counts_as_in_use(used, free, subnet):
    assert await probe_for_address_conflict(ProbeRequest(used)) == ProbeResult(
        interface="eth0", subnet=subnet, used_by=NEIGHBOUR
    )
    assert await probe_for_address_conflict(ProbeRequest(free)) == ProbeResult(interface="eth0", subnet=subnet)


async def test_an_address_of_this_machine_is_found_on_any_interface():
    sh("ip address add 192.0.2.60/32 dev lo")
    for address in ("192.0.2.7", "2001:db8::7", "192.0.2.60"):
        assert (await probe_for_address_conflict(ProbeRequest(address))).is_own


@pytest.mark.parametrize(
    ("address", "interface", "problem"),
    [
        ("192.0.2.0", None, "the network 192.0.2.0/24 itself"),
        ("192.0.2.255", None, "broadcast"),
        ("198.51.100.1", None, "no interface with a subnet"),
        ("192.0.2.50", "eth9", "no interface eth9"),
        ("192.0.2.50", "lo", "not an Ethernet"),
    ],
)
async def test_an_address_that_cannot_be_assigned_reports_why(address, interface, problem):
    assert problem in (await probe_for_address_conflict(ProbeRequest(address, interface))).problem


async def test_a_link_that_is_down_does_not_make_an_address_free():
    sh("ip link set eth0 down")
    assert "cannot probe" in (await probe_for_address_conflict(ProbeRequest("192.0.2.8"))).problem


async def test_a_link_without_a_carrier_does_not_make_an_address_free():
    sh("ip link add eth1 type veth peer name unplugged; ip address add 203.0.113.7/24 dev eth1; ip link set eth1 up")
    assert "cannot probe" in (await probe_for_address_conflict(ProbeRequest("203.0.113.8"))).problem

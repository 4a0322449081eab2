"""Tests how a node configures a cloud address locally, in an isolated network namespace."""

import json
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from consensus import commands as c
from consensus.model.floating_address import FloatingAddress
from hivemind.cloud.addresses.local_addresses import LocalFloatingAddressSync
from tests.consensus.making import Feed
from tests.hivemind.cloud.addresses.accounts import ADDRESS, IPV6, SECOND, add_provider
from tests.runtime.network.conftest import own_network  # noqa: F401

pytestmark = pytest.mark.needs("root", "ip")


def run_ip(line: str, *before: str) -> str:
    return subprocess.run([*before, "ip", *line.split()], check=True, capture_output=True, text=True).stdout


def list_added_addresses() -> set[str]:
    (link,) = json.loads(run_ip("-j address show lo"))
    return {each["local"] for each in link["addr_info"]} - {"127.0.0.1", "::1"}


class Node:
    def __init__(self, folder: Path) -> None:
        self.record = folder / "record.json"
        self.feed = Feed()
        self.feed.add_nodes(2)
        for kind in ("hetzner", "digitalocean"):
            add_provider(self.feed, kind, kind)

    def create(self, address: str, provider: str = "hetzner", **more: object) -> None:
        self.feed.accepted(c.CreateAddress(FloatingAddress(address=address, provider=provider, **more)))

    @asynccontextmanager
    async def run(self, *, has_leader: bool = True, bind: str = "0.0.0.0") -> AsyncIterator[LocalFloatingAddressSync]:
        waits = trio.Event()

        async def caught_up() -> None:
            waits.set()
            await trio.sleep(0 if has_leader else float("inf"))

        links = LocalFloatingAddressSync("n1", self.feed.fsm, self.record, bind, caught_up)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(links.run)
            await waits.wait()
            yield links
            nursery.cancel_scope.cancel()


@pytest.fixture
def node(own_network: None, tmp_path: Path) -> Node:  # noqa: F811
    run_ip("link set lo up")
    return Node(tmp_path)


async def wait_for_added_addresses(*addresses: str) -> None:
    with trio.fail_after(10):
        while list_added_addresses() != set(addresses):  # noqa: ASYNC110 - only the kernel knows
            await trio.sleep(0.01)


async def test_candidates_configure_untranslated_addresses_until_they_are_deleted(node: Node) -> None:
    node.create(ADDRESS)
    node.create(SECOND, "digitalocean")
    node.create(IPV6, "digitalocean")
    node.create("203.0.113.9", node_selector={"edge": "yes"})
    async with node.run() as links:
        await wait_for_added_addresses(ADDRESS, IPV6)
        run_ip(f"address del {ADDRESS}/32 dev lo")
        assert not (await links.report(ADDRESS)).problem
        assert list_added_addresses() == {ADDRESS, IPV6}
        node.feed.accepted(c.DeleteAddress(IPV6))
        await wait_for_added_addresses(ADDRESS)
    assert list_added_addresses() == {ADDRESS}, "it outlives the daemon"
    node.feed.accepted(c.DeleteAddress(ADDRESS))
    async with node.run():
        await wait_for_added_addresses()


async def test_addresses_are_restored_after_a_reboot_without_a_leader_and_removed_on_leave(node: Node) -> None:
    node.create(ADDRESS)
    async with node.run():
        await wait_for_added_addresses(ADDRESS)
    run_ip(f"address del {ADDRESS}/32 dev lo")
    async with node.run(has_leader=False):
        assert list_added_addresses() == {ADDRESS}
    async with node.run():
        node.create(IPV6)
        await wait_for_added_addresses(ADDRESS, IPV6)
        node.feed.accepted(c.RemoveNode("n1", force=True))
    assert not list_added_addresses()


async def test_a_manually_configured_address_is_never_removed(node: Node) -> None:
    run_ip(f"address add {ADDRESS}/32 dev lo")
    node.create(ADDRESS)
    async with node.run() as links:
        assert not (await links.report(ADDRESS)).problem
        node.feed.accepted(c.DeleteAddress(ADDRESS))
        await links.report(ADDRESS)
    assert (list_added_addresses(), node.record.exists()) == ({ADDRESS}, False)


async def test_an_address_that_cannot_be_added_is_reported(node: Node) -> None:
    node.create(ADDRESS, interface="eth7")
    node.create(SECOND)
    async with node.run(bind="127.0.0.2") as links:
        assert "loopback" in (await links.report(SECOND)).problem
        assert not list_added_addresses()
    async with node.run() as links:
        assert (await links.report(ADDRESS)).problem == "cannot add it to eth7: no interface with this name"
        assert list_added_addresses() == {SECOND}


@pytest.mark.parametrize(
    ("address", "own", "router"),
    [(ADDRESS, "198.51.100.1/24", "198.51.100.254/24"), (IPV6, "2001:db8:1::1/64 nodad", "2001:db8:1::2/64 nodad")],
)
async def test_routed_packets_are_answered_and_the_address_is_not_used_as_a_source(
    node: Node, address: str, own: str, router: str
) -> None:
    own_ip, router_ip = own.partition("/")[0], router.partition("/")[0]
    shell = ["unshare", "--net", "sh", "-c", "echo; read line"]
    with subprocess.Popen(shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as provider:  # noqa: ASYNC220
        provider.stdout.readline()
        there = ("nsenter", f"--net=/proc/{provider.pid}/ns/net")
        run_ip(f"link add eth0 type veth peer name eth0 netns {provider.pid}")
        for place, line in (((), own), (there, router)):
            run_ip("link set eth0 up", *place)
            run_ip(f"address add {line} dev eth0", *place)
        run_ip(f"route add default via {router_ip}")
        run_ip(f"route add {address} via {own_ip}", *there)
        node.create(address)
        async with node.run() as links:
            report = await links.report(address)
        assert (own_ip in report.addresses, address in report.addresses, len(report.macs)) == (True, False, 1)

        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.create_server(("", 8080), family=family):
            client = f"import socket; socket.create_connection(({address!r}, 8080), 20)"
            await trio.run_process([*there, sys.executable, "-IS", "-c", client])
        (route,) = json.loads(run_ip(f"-j route get {'2001:db8:f::99' if ':' in address else '203.0.113.99'}"))
        assert route["prefsrc"] == own_ip


@pytest.mark.usefixtures("own_network")
async def test_an_address_that_a_network_manager_removes_is_restored(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("hivemind.cloud.addresses.local_addresses.POLL_INTERVAL_S", 0.05)
    node = Node(tmp_path)
    node.create(ADDRESS)
    async with node.run():
        for _ in range(2):
            with trio.fail_after(30):
                while list_added_addresses() != {ADDRESS}:  # noqa: ASYNC110 - the kernel's state
                    await trio.sleep(0.02)
            run_ip(f"address del {ADDRESS}/32 dev lo")

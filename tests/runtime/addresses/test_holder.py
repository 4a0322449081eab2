"""Tests floating addresses with the real keepalived, on a LAN of network namespaces."""

import os
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import DeleteAddress, LabelNode
from consensus.model.setting import Setting
from consensus.queries.network.domains import API_DOMAIN
from runtime.addresses import connection_forwarding, keepalived
from runtime.addresses import holder as holder_module
from runtime.addresses.cleanup import remove_all
from runtime.addresses.conflict_probe import probe_for_address_conflict
from runtime.addresses.keepalived_config import ADVERT_S
from runtime.addresses.rpcs import ADDRESS_PROBE, AddressStatus, ProbeRequest
from runtime.addresses.vrrp_sources import VrrpSource
from runtime.data_mounts.memory_folder import MemoryFolder
from tests.runtime.addresses.lan import PORT, V4, V6, open_lan, request_name, until
from tests.runtime.network.conftest import own_network  # noqa: F401

pytestmark = [pytest.mark.lab, pytest.mark.keepalived]
soak = pytest.mark.soak


@pytest.fixture
def make_lan(own_network, tmp_path, monkeypatch):  # noqa: F811
    return partial(open_lan, tmp_path, monkeypatch)


async def test_an_address_is_assigned_fails_over_and_is_deleted(make_lan):
    async with make_lan(3) as lan:
        await lan.create(V4, V6)
        for address in (V4, V6):
            first = await lan.wait_for_holder(address)
            assert await lan.ask(address) == first.name
            assert (await first.fetch_status())[address] == AddressStatus(held=True, interface="eth0")
        for address in (V4, V6):
            first = await lan.wait_for_holder(address)
            lan.sh(f"ip link set {first.name} down")
            second = await lan.wait_for_holder(address, but=[first])
            assert await lan.ask(address) == second.name
            assert (await first.fetch_status())[address].problem == "the link of eth0 is down"
            lan.sh(f"ip link set {first.name} up")

        for address in (V4, V6):
            await lan.cluster.do(DeleteAddress(address))
        await until(lambda: not any(host.folder.exists() for host in lan.nodes), "the end of keepalived")
        assert not any(host.holds(address) for host in lan.nodes for address in (V4, V6))


@pytest.mark.parametrize("address", [V4, pytest.param(V6, marks=soak)])
async def test_a_drain_breaks_no_connection(make_lan, address):
    async with make_lan(3) as lan:
        await lan.create(address)
        await lan.wait_until_eligible(address)
        first = await lan.wait_for_holder(address)
        async with await lan.connect(address) as lasting:
            assert await request_name(lasting) == first.name
            async with lan.keep_requesting(address) as answers:
                await until(lambda: answers[first.name] > 10, "answers")
                await lan.drain(first)
                second = await lan.wait_for_holder(address, but=[first])
                await until(lambda: answers[second.name] > 100, "answers of the successor")
            # Both sides ask for each other's hardware address again, and the former holder must not claim the address.
            for host in (lan.client, first):
                host.sh("ip neighbour flush all")
                assert await request_name(lasting) == first.name
                assert await lan.ask(address) == second.name
        assert first.proxy.keep_alives_ended == 1
        await until(lambda: all(each.ip != address for each in first.list_addresses()), "the end of the handover")
        await until(lambda: not first.sh("nft list tables"), "no rules at the former holder")


@soak
async def test_connections_to_containers_survive_the_lease(make_lan, monkeypatch):
    """A published port has no socket on the node, only an entry of connection tracking."""
    monkeypatch.setattr("runtime.addresses.connection_forwarding.LEASE_S", 3)
    monkeypatch.setattr("runtime.addresses.handover._RENEW_S", 0.5)
    async with make_lan(2) as lan:
        for host in lan.nodes:
            rule = f"ip daddr {V4} tcp dport {PORT} dnat to {host.address}"
            host.sh(f"nft 'table ip ports {{ chain arriving {{ type nat hook prerouting priority -110; {rule}; }}; }}'")
        await lan.create(V4)
        await lan.wait_until_eligible(V4)
        first = await lan.wait_for_holder(V4)
        async with await lan.connect(V4) as lasting:
            await lan.drain(first)
            await lan.wait_for_holder(V4, but=[first])
            await lan.wait_for_adverts(first, 15)
            assert await request_name(lasting) == first.name


@soak
async def test_draining_nodes_in_turn_or_all_at_once_leaves_one_holder(make_lan):
    async with make_lan(2) as lan:
        await lan.create(V4)
        await lan.wait_until_eligible(V4)
        holder = await lan.wait_for_holder(V4)
        async with lan.keep_requesting(V4) as answers:
            for _ in range(4):
                await lan.drain(former := holder)
                holder = await lan.wait_for_holder(V4, but=[former])
                await lan.drain(former, enable=False)
                enough = answers[holder.name] + 20
                await until(lambda: answers[holder.name] > enough, "answers of the successor")  # noqa: B023
            await lan.drain(former)
            await lan.drain(holder)
            await lan.wait_for_adverts(former, 8)
            assert await lan.wait_for_holder(V4) is holder
        await lan.drain(former, enable=False)
        await lan.wait_for_holder(V4, but=[holder])


@soak
async def test_new_nodes_new_addresses_and_restarts_of_the_daemon_move_nothing(make_lan):
    """The newcomers have higher addresses, so they would win an election. One advertises another network."""
    async with make_lan(1) as lan:
        await lan.create(V4, V6)
        (first,) = lan.nodes
        await until(lambda: first.holds(V4) and first.holds(V6), "the only node to hold both")
        pid = (first.folder / "vrrp.pid").read_text()
        async with lan.keep_requesting(V4) as answers:
            await lan.wait_for_adverts(await lan.add_node(), 5)
            await lan.wait_for_adverts(await lan.add_node(advertised="198.51.100.3"), 5)
            await first.stop_daemon()
            await lan.wait_for_adverts(lan.nodes[1], 5)
            first.start_daemon()
            await lan.wait_for_adverts(lan.nodes[2], 5)
            assert [host.count_elections() for host in lan.nodes] == [2, 0, 0]
            await lan.create("198.18.0.51")
            await lan.wait_for_holder("198.18.0.51")
        assert list(answers) == [first.name]
        assert (first.folder / "vrrp.pid").read_text() == pid


@soak
async def test_a_partition_heals_to_one_holder_that_clients_reach(make_lan):
    async with make_lan(2) as lan:
        await lan.create(V4, V6)
        await lan.wait_until_eligible(V4, V6)
        await until(lambda: all(len(host.holder._gateways._misses) == 2 for host in lan.nodes), "answers of routers")
        for cut_off in lan.nodes:
            lan.sh(f"ip link set {cut_off.name} master apart")
            await until(lambda: all(host.holds(V4) and host.holds(V6) for host in lan.nodes), "two holders")
            weight = cut_off.folder / "weight_198_18_0_50"
            await until(lambda weight=weight: int(weight.read_text()) < 0, "a lost router")
            assert "router" in (await cut_off.fetch_status())[V4].problem
            lan.sh(f"ip link set {cut_off.name} master lan")
            for address in (V4, V6):
                holder = await lan.wait_for_holder(address)
                assert await lan.ask(address) == holder.name
            await lan.wait_until_eligible(V4, V6)


@soak
async def test_a_node_that_cannot_serve_releases_the_address_without_any_daemon(make_lan, monkeypatch):
    async with make_lan(2) as lan:
        fsm = lan.cluster.fsm
        domain = Setting(key=API_DOMAIN, value="api.example.com", set_at_s=0.0)
        fsm.state = replace(fsm.state, settings=fsm.state.settings.set(API_DOMAIN, domain))
        for host in lan.nodes:
            host.proxy.start()
        await lan.create(V4)
        await lan.wait_until_eligible(V4)
        first = await lan.wait_for_holder(V4)
        for host in lan.nodes:
            await host.stop_daemon()
        first.proxy.stop()
        second = await lan.wait_for_holder(V4, but=[first])
        second.proxy.stop()
        await lan.wait_for_adverts(first, 8)
        assert second.holds(V4)

        for host in lan.nodes:
            host.proxy.start()
        monkeypatch.setattr(holder_module, "DAEMON_LEASE_S", 3.0)
        for host in lan.nodes:
            host.start_daemon()
        await lan.wait_for_adverts(first, 8)
        await second.stop_daemon()
        await lan.wait_for_holder(V4, but=[second])


@soak
async def test_orphaned_addresses_are_removed(make_lan):
    async with make_lan(2) as lan:
        await lan.create(V4)
        await lan.wait_until_eligible(V4)
        first = await lan.wait_for_holder(V4)
        await first.stop_daemon()
        first.kill_keepalived()
        await until(lambda: all(host.holds(V4) for host in lan.nodes), "two holders")
        first.start_daemon()
        second = await lan.wait_for_holder(V4, but=[first])

        os.kill(int((second.folder / "vrrp.pid").read_text()), 9)
        await until(lambda: second.count_backups() > 1, "a new child of keepalived")
        last = await lan.wait_for_holder(V4)

        await last.stop_daemon()
        last.kill_keepalived()
        await lan.cluster.do(DeleteAddress(V4))
        last.start_daemon()
        await until(lambda: not any(host.holds(V4) or host.folder.exists() for host in lan.nodes), "no remains")


@soak
async def test_a_node_that_leaves_hands_over_and_keeps_nothing(make_lan):
    async with make_lan(2) as lan:
        await lan.create(V4)
        await lan.wait_until_eligible(V4)
        first = await lan.wait_for_holder(V4)
        async with lan.keep_requesting(V4) as answers:
            await until(lambda: answers, "answers")
            with first.inside():
                await first.holder.remove()
            assert not first.keepalived.is_running()
            assert not first.folder.exists()
            assert all(each.ip != V4 for each in first.list_addresses())
            await until(lambda: len(answers) == 2, "answers of the successor")


@soak
async def test_only_nodes_with_the_label_can_hold_the_address(make_lan):
    async with make_lan(1) as lan:
        edge = await lan.add_node(labels={"edge": "yes"})
        await lan.create(V4, node_selector={"edge": "yes"})
        assert await lan.wait_for_holder(V4) is edge
        assert not lan.nodes[0].folder.exists()
        assert await lan.nodes[0].fetch_status() == {}


@soak
@pytest.mark.parametrize(("own", "bits", "other"), [(V4, 24, V6), (V4, 32, V6), (V6, 128, V4)])
async def test_a_machine_keeps_an_address_of_its_own(make_lan, own, bits, other):
    """DHCPv6 gives out single addresses, and so may a keepalived of the machine's owner."""
    async with make_lan(0) as lan:
        await lan.create(V4, V6)
        host = await lan.add_node()
        host.sh(f"ip address add {own}/{bits} dev eth0")
        await lan.wait_for_holder(other)
        assert "an address of its own" in (await host.fetch_status())[own].problem
        with host.inside():
            await host.holder.remove()
        assert (host.holds(own), host.holds(other)) == (True, False)


@soak
async def test_a_node_that_is_removed_while_its_daemon_is_down_does_not_claim_the_address(make_lan):
    async with make_lan(1) as lan:
        await lan.create(V4)
        holder = await lan.wait_for_holder(V4)
        await lan.wait_for_adverts(removed := await lan.add_node(), 5)
        await lan.wait_until_eligible(V4)
        await removed.stop_daemon()
        fsm = lan.cluster.fsm
        fsm.state = replace(fsm.state, nodes=fsm.state.nodes.delete(removed.name))
        await until(lambda: removed.name not in holder.holder._told, "the holder to notice")
        with trio.move_on_after(20 * ADVERT_S):
            await lan.wait_for_adverts(removed, 10)
        assert (holder.holds(V4), removed.count_elections()) == (True, 0)


@soak
@pytest.mark.parametrize("is_killed", [False, True])
async def test_an_uninstallation_ends_keepalived(make_lan, is_killed):
    async with make_lan(1) as lan:
        await lan.create(V4, V6)
        await lan.wait_for_holder(V4)
        host = await lan.wait_for_holder(V6)
        await host.stop_daemon()
        if is_killed:
            host.kill_keepalived()
        with host.inside():
            await remove_all(MemoryFolder(host.folder))
        assert not any((host.holds(V4), host.holds(V6), host.folder.exists(), host.keepalived.is_running()))


@soak
async def test_a_holder_that_loses_its_label_hands_over(make_lan):
    async with make_lan(2) as lan:
        for host in lan.nodes:
            await lan.cluster.do(LabelNode(host.name, {"edge": "yes"}))
        await lan.create(V4, node_selector={"edge": "yes"})
        await lan.wait_until_eligible(V4)
        first = await lan.wait_for_holder(V4)
        async with await lan.connect(V4) as lasting:
            await lan.cluster.do(LabelNode(first.name, {}))
            second = await lan.wait_for_holder(V4, but=[first])
            await until(lambda: not first.keepalived.is_running(), "the end of keepalived")
            assert (await request_name(lasting), await lan.ask(V4)) == (first.name, second.name)
        await until(lambda: not first.folder.exists(), "no files")


@soak
async def test_a_former_holder_whose_daemon_dies_loses_the_address_automatically(make_lan, monkeypatch):
    monkeypatch.setattr("runtime.addresses.connection_forwarding.LEASE_S", 2)
    async with make_lan(1) as lan:
        (host,) = lan.nodes
        with host.inside():
            await connection_forwarding.keep_on_loopback(V4, VrrpSource("eth0", host.address))
        assert any(each.ip == V4 for each in host.list_addresses())
        with lan.client.inside():
            assert (await probe_for_address_conflict(ProbeRequest(V4))).used_by == ""
        await until(lambda: all(each.ip != V4 for each in host.list_addresses()), "the end of the lease")


@soak
async def test_a_single_candidate_sends_no_vrrp_advertisements(make_lan):
    async with make_lan(1) as lan:
        lan.sh(
            "nft 'table bridge tap { counter adverts {}; chain arriving {"
            " type filter hook prerouting priority 0; meta l4proto 112 counter name adverts; }; }'"
        )
        await lan.create(V4, V6)
        await lan.wait_for_holder(V4)
        host = await lan.wait_for_holder(V6)
        assert await lan.ask(V4) == await lan.ask(V6) == host.name
        assert "packets 0 " in lan.sh("nft list counter bridge tap adverts")


async def test_a_keepalived_whose_files_were_deleted_is_replaced(make_lan, tmp_path):
    old, new = "198.18.0.98", "198.18.0.99"
    config = "vrrp_instance own {{\n interface eth0\n virtual_router_id 50\n virtual_ipaddress {{\n {}\n }}\n}}\n"
    (folder := tmp_path / "own").mkdir()
    own = keepalived.Keepalived(folder)
    async with make_lan(1) as lan:
        host = lan.nodes[0]
        try:
            with host.inside():
                await own.start_or_reload(config.format(old))
            await lan.wait_for_holder(old)
            for path in folder.iterdir():
                path.unlink()
            with host.inside():
                await own.start_or_reload(config.format(new))
            assert not host.holds(old)
        finally:
            await own.stop()


@soak
async def test_another_keepalived_with_the_same_router_id_is_left_alone(make_lan, tmp_path):
    """It uses multicast and a higher priority, on a node's own machine."""
    other, config = "198.18.0.99", "vrrp_instance own {\n interface eth0\n virtual_router_id 50\n priority 200\n"
    (folder := tmp_path / "own").mkdir()
    own = keepalived.Keepalived(folder)
    async with make_lan(2) as lan:
        host = lan.nodes[0]
        try:
            with host.inside():
                await own.start_or_reload(f"{config} virtual_ipaddress {{\n {other}\n }}\n}}\n")
            await lan.create(V4)
            assert lan.cluster.fsm.state.addresses[V4].router_id == 50
            await lan.wait_until_eligible(V4)
            assert await lan.wait_for_holder(other) is host
            await lan.drain(first := await lan.wait_for_holder(V4))
            await lan.wait_for_holder(V4, but=[first])
            await lan.cluster.do(DeleteAddress(V4))
            await until(lambda: not host.folder.exists(), "the end of keepalived")
            assert host.holds(other)
            assert (folder / "keepalived.log").read_text().count("Entering MASTER") == 1
        finally:
            await own.stop()


async def test_a_node_without_keepalived_or_a_subnet_reports_it(make_lan, monkeypatch):
    monkeypatch.setattr(keepalived.shutil, "which", lambda name, path: None)
    async with make_lan(1) as lan:
        (host,) = lan.nodes
        nodes = lan.peers.channel(host.name).nodes
        with host.inside():
            result = await nodes.call(host.name, ADDRESS_PROBE, ProbeRequest(lan.client.address))
        assert result.used_by
        assert "keepalived is not installed" in result.problem
        await lan.create(V4, "198.51.100.50")
        await until(lambda: host.holder._problem, "a problem")
        status = await host.fetch_status()
        assert "keepalived is not installed" in status[V4].problem
        assert "no interface with a subnet" in status["198.51.100.50"].problem

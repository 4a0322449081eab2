"""Tests the overlay network driver with a fake kernel and a fake engine, under virtual time."""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.overlay_network import Capability, Encryption, Network, OverlayMode, OverlayStatus
from runtime.engine.docker.networks import NetworkSpec, NetworkState
from runtime.engine.errors import EngineError, EngineUnavailable
from runtime.network.overlay.address_ranges import HostNetwork
from runtime.network.overlay.attachment import NetworkAttachment, NetworkNotReady
from runtime.network.overlay.driver import OverlayController
from runtime.network.overlay.engine_iptables_restore import RULES_LOST_MESSAGE
from runtime.network.overlay.engine_rule_store import KnownRules
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.iptables_rules import ROUTED
from runtime.network.overlay.kernel_changes import AddWireguard, AnyChange
from runtime.network.overlay.kernel_state import KernelState, Link, Route
from runtime.network.overlay.open_routing import OpenRouting, RoutingDecision
from runtime.network.overlay.plan import BRIDGE, NETWORK, VXLAN, WIREGUARD, OverlayPlan
from runtime.network.overlay.prober import Prober
from runtime.network.port_restrictions import PortRestrictions
from tests.consensus.making import CLUSTER, Feed, facts
from tests.runtime.network.overlay.fakes import OWN_KEY, FakeKernel, FakeTables
from tests.runtime.network.overlay.test_engine_iptables_restore import DOCKER_20

_RULES = "*filter\n:FORWARD DROP [0:0]\nCOMMIT\n*nat\n:POSTROUTING ACCEPT [0:0]\nCOMMIT\n"
_OWN = {"hivemind.node": "n1"}


class Machine:
    """The kernel and the engine of one machine: the engine's networks have bridges in the kernel.

    `broken` is the error that changes of the kernel, or all calls of the engine, raise.
    """

    host = "unix:///run/docker.sock"

    def __init__(self) -> None:
        self.kernel = FakeKernel()
        self.tables = FakeTables(_RULES)
        self.tables6 = FakeTables(_RULES)
        self.found: dict[str, NetworkState] = {}
        self.reattached: list[int] = []
        self.can_encrypt = False
        self.has_ipv6 = False
        self.broken: OverlayError | EngineError | None = None
        self.has_iptables = True
        self.strict = False
        self.awaits_forwarding = False
        self.notify: Callable[[], None] = lambda: None
        self.decision: RoutingDecision | None = None
        self.restrictions = PortRestrictions()

    # -- the data directory

    async def load(self) -> RoutingDecision | None:
        await trio.lowlevel.checkpoint()
        return self.decision

    async def save(self, decision: RoutingDecision | None) -> None:
        await trio.lowlevel.checkpoint()
        self.decision = decision

    # -- the kernel

    async def capabilities(self) -> tuple[Capability, ...]:
        await trio.lowlevel.checkpoint()
        return (Capability("wireguard", self.can_encrypt, "a fake"), Capability("ipv6", self.has_ipv6, "turned off"))

    async def read_state(self) -> KernelState:
        await trio.lowlevel.checkpoint()
        return self.kernel.read_state()

    async def apply(self, changes: Sequence[AnyChange]) -> None:
        await trio.lowlevel.checkpoint()
        if isinstance(self.broken, OverlayError):
            raise self.broken
        for change in changes:
            if isinstance(change, AddWireguard) and not self.can_encrypt:
                raise OverlayError("missing: WireGuard")
            self.kernel.apply([change])
        self.notify()

    async def reattach_containers(self, pids: Iterable[int]) -> int:
        await trio.lowlevel.checkpoint()
        self.reattached += pids
        return len(self.reattached)

    async def enable_ip_forwarding(self, *, ipv6: bool = False) -> None:
        await trio.lowlevel.checkpoint()
        self.awaits_forwarding = False

    async def has_strict_rp_filter(self, link: str) -> bool:
        await trio.lowlevel.checkpoint()
        assert link in self.kernel.links
        return self.strict

    async def dump_iptables(self, *, ipv6: bool = False) -> str:
        await trio.lowlevel.checkpoint()
        if not self.has_iptables:
            raise OverlayError("cannot run iptables-save")
        return (self.tables6 if ipv6 else self.tables).saved

    async def run_iptables_restore(self, text: str, *, ipv6: bool = False) -> None:
        await trio.lowlevel.checkpoint()
        (self.tables6 if ipv6 else self.tables).restore(text)

    async def watch(self, on_loss: Callable[[], None]) -> None:
        self.notify = on_loss
        await trio.sleep_forever()

    # -- the engine

    async def find(self, name: str) -> NetworkState | None:
        await trio.lowlevel.checkpoint()
        if isinstance(self.broken, EngineError):
            raise self.broken
        return self.found.get(name)

    async def create(self, spec: NetworkSpec) -> None:
        await trio.lowlevel.checkpoint()
        if self.awaits_forwarding:
            raise EngineError("forwarding is disabled")
        assert spec.name not in self.found
        self.found[spec.name] = NetworkState(spec, ())
        pairs = ((spec.subnet, spec.gateway), (spec.subnet6, spec.gateway6))
        self.kernel.links[spec.bridge] = Link(
            name=spec.bridge,
            mtu=1500,
            up=True,
            mac="02:42:00:00:00:01",
            addresses=frozenset(f"{address}/{subnet.partition('/')[2]}" for subnet, address in pairs if subnet),
        )

    async def remove(self, name: str) -> None:
        await trio.lowlevel.checkpoint()
        state = self.found.pop(name)
        assert not state.containers
        self.kernel.links.pop(state.spec.bridge, None)

    async def pid(self, engine_id: str) -> int | None:
        await trio.lowlevel.checkpoint()
        return int(engine_id)


class FakeNames:
    def list_resolver_addresses(self, plan: OverlayPlan) -> tuple[str, ...]:
        return (plan.gateway,)

    def problems(self) -> Sequence[str]:
        return ()


def bootstrap(encryption: Encryption = Encryption.OFF) -> Feed:
    feed = Feed(network=Network(encryption=encryption))
    for number in (1, 2):
        key = OWN_KEY if number == 1 else f"key{number}"
        feed.accepted(c.AddNode(f"n{number}", replace(facts(number), overlay=OverlayMode.VXLAN, overlay_key=key)))
    return feed


class MemoryRuleStore:
    def __init__(self) -> None:
        self.rules: KnownRules = {}

    async def load(self) -> KnownRules:
        await trio.lowlevel.checkpoint()
        return self.rules

    async def save(self, known: KnownRules) -> None:
        await trio.lowlevel.checkpoint()
        self.rules = known


@asynccontextmanager
async def run_overlay(
    feed: Feed, machine: Machine, rule_store: MemoryRuleStore | None = None, *, prober: Prober | None = None
) -> AsyncIterator[OverlayController]:
    overlay = OverlayController(
        node_id="n1",
        fsm=feed.fsm,
        networks=machine,  # type: ignore[arg-type]
        kernel=machine,
        labels=_OWN,
        names=FakeNames(),
        probes=prober or Prober(lambda node_id: True),
        rule_store=rule_store or MemoryRuleStore(),
        open_routing=OpenRouting(machine),
        restrictions=machine.restrictions,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(overlay.run)
        yield overlay
        nursery.cancel_scope.cancel()


async def get_overlay_status(overlay: OverlayController) -> tuple[OverlayStatus, str]:
    await trio.sleep(20)
    assert overlay.report is not None
    return overlay.report.status, overlay.report.reason


_CONNECTED = (OverlayStatus.CONNECTED, "")


async def test_the_overlay_is_set_up_updated_and_repaired(autojump_clock: trio.abc.Clock) -> None:
    feed, machine = bootstrap(), Machine()
    async with run_overlay(feed, machine) as overlay:
        assert await overlay.get_container_network() == NetworkAttachment(NETWORK, ("10.244.0.1",))
        assert await get_overlay_status(overlay) == _CONNECTED
        assert machine.found[NETWORK].spec.subnet == "10.244.0.0/24"
        assert machine.tables.saved.count("HIVEMIND-OVERLAY") > 4
        feed.accepted(c.AddNode("n3", replace(facts(3), overlay=OverlayMode.VXLAN)))
        await trio.sleep(1)
        subnets = {"10.244.1.0/24", "10.244.2.0/24"}
        assert {route.subnet for route in machine.kernel.routes if route.link == VXLAN} == subnets

        complete = machine.kernel.read_state()
        machine.found[NETWORK] = NetworkState(machine.found[NETWORK].spec, ("41", "42"))
        machine.kernel.delete(VXLAN)
        machine.kernel.delete(BRIDGE)
        machine.tables = FakeTables(_RULES)
        machine.notify()
        await trio.sleep(1)
        assert machine.kernel.read_state() == complete
        assert machine.reattached == [41, 42]
        assert "HIVEMIND-OVERLAY" in machine.tables.saved


async def test_an_adjacent_node_that_responds_has_a_direct_route(autojump_clock: trio.abc.Clock) -> None:
    feed, machine = bootstrap(), Machine()
    direct = Route("10.244.1.0/24", "10.0.0.3", "eth0", False)
    prober = Prober(lambda node_id: True)
    machine.strict = True
    async with run_overlay(feed, machine, prober=prober) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        assert not overlay.adjacent
        assert {route.link for route in machine.kernel.routes} == {VXLAN}
        machine.strict = False
        overlay.reconcile_soon()
        await trio.sleep(1)
        assert [peer.node_id for peer in overlay.adjacent] == ["n2"]
        assert direct not in machine.kernel.routes
        prober.assume_reachable(["n2"])
        overlay.reconcile_soon()
        await trio.sleep(1)
        assert direct in machine.kernel.routes
        assert "-i hivemind0 -o eth0 -j ACCEPT" in machine.tables.saved
    # A restarted daemon keeps direct routes.
    async with run_overlay(feed, machine) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        assert direct in machine.kernel.routes
        feed.accepted(c.SetSetting("overlay.direct", False))
        await trio.sleep(1)
        assert not overlay.adjacent
        assert {route.link for route in machine.kernel.routes} == {VXLAN}


async def test_the_machines_own_networks_are_excluded(autojump_clock: trio.abc.Clock) -> None:
    feed, machine = bootstrap(), Machine()
    machine.kernel.own_networks = (HostNetwork("10.0.0.0/24", "eth0"), HostNetwork("10.244.1.128/25", "tun0"))
    reason = (
        "containers of n2 cannot be reached: their subnet 10.244.1.0/24 overlaps with 10.244.1.128/25, which this"
        " machine has on tun0"
    )
    async with run_overlay(feed, machine) as overlay:
        assert await get_overlay_status(overlay) == (OverlayStatus.DEGRADED, reason)
        assert not machine.kernel.routes
        assert "-d 10.244.1.128/25 -j MASQUERADE" in machine.tables.saved
        assert await overlay.get_container_network() is not None
        machine.kernel.own_networks = ()
        assert await get_overlay_status(overlay) == _CONNECTED
    machine = Machine()
    machine.kernel.own_networks = (HostNetwork("10.244.0.0/20", "eth1"),)
    async with run_overlay(feed, machine) as overlay:
        report, reason = await get_overlay_status(overlay)
        assert report is OverlayStatus.DEGRADED
        assert "this node's subnet 10.244.0.0/24 overlaps with 10.244.0.0/20, which this machine has on eth1" in reason
        assert await overlay.get_container_network() is None
        assert machine.kernel.read_state().links.keys() == {"lo", "eth0"}


async def test_without_iptables_everything_else_is_set_up(autojump_clock: trio.abc.Clock) -> None:
    machine = Machine()
    machine.has_iptables = False
    async with run_overlay(bootstrap(), machine) as overlay:
        assert await get_overlay_status(overlay) == (OverlayStatus.DEGRADED, "cannot run iptables-save")
        assert await overlay.get_container_network() is not None
        assert VXLAN in machine.kernel.links
        machine.has_iptables = True
        assert await get_overlay_status(overlay) == _CONNECTED


async def test_the_engines_rules_are_restored(autojump_clock: trio.abc.Clock) -> None:
    machine = Machine()
    machine.tables = FakeTables(DOCKER_20)
    async with run_overlay(bootstrap(), machine) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        machine.tables = FakeTables("")
        machine.notify()
        await trio.sleep(1)
        assert overlay.report is not None
        assert (overlay.report.status, overlay.report.reason) == (OverlayStatus.DEGRADED, RULES_LOST_MESSAGE)
        assert "HIVEMIND-OVERLAY" in machine.tables.saved, "the overlay's own rules are restored at once"
        assert await get_overlay_status(overlay) == _CONNECTED
        assert "-A DOCKER-USER -j HIVEMIND-OVERLAY" in machine.tables.saved
        assert "--dport 8080 -j DNAT" in machine.tables.saved


async def test_engine_rules_lost_while_no_daemon_ran_are_restored(autojump_clock: trio.abc.Clock) -> None:
    feed, machine, rule_store = bootstrap(), Machine(), MemoryRuleStore()
    machine.tables = FakeTables(DOCKER_20)
    async with run_overlay(feed, machine, rule_store) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
    machine.tables = FakeTables("")
    async with run_overlay(feed, machine, rule_store) as overlay:
        await trio.sleep(1)
        assert overlay.report is not None
        assert overlay.report.reason == RULES_LOST_MESSAGE
        assert await get_overlay_status(overlay) == _CONNECTED
        assert "--dport 8080 -j DNAT" in machine.tables.saved
    # The restored rules are stored again, so that they can be restored a second time.
    machine.tables = FakeTables("")
    async with run_overlay(feed, machine, rule_store) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        assert "--dport 8080 -j DNAT" in machine.tables.saved


@pytest.mark.parametrize("was_running", [True, False])
async def test_a_flush_is_repaired_while_the_engine_is_down(autojump_clock, monkeypatch, was_running) -> None:
    async def fail(_: object) -> None:
        raise EngineUnavailable("the engine is down")

    async def flush_and_check(overlay: OverlayController) -> None:
        monkeypatch.setattr("runtime.network.overlay.engine_network.EngineNetwork.find", fail)
        machine.tables = FakeTables("")
        assert await get_overlay_status(overlay) == (OverlayStatus.DEGRADED, "the engine is down")
        assert "-j HIVEMIND-ROUTED" in machine.tables.saved
        assert "! -s 192.0.2.0/24 -i eth0 -j DROP" in machine.tables.saved

    feed, machine, rule_store = bootstrap(), Machine(), MemoryRuleStore()
    machine.tables = FakeTables(DOCKER_20)
    async with run_overlay(feed, machine, rule_store) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        if was_running:
            await flush_and_check(overlay)
    async with run_overlay(feed, machine, rule_store) as overlay:
        await flush_and_check(overlay)


async def test_failed_steps_are_reported_and_retried(autojump_clock: trio.abc.Clock) -> None:
    machine = Machine()
    machine.broken = OverlayError("cannot AddVxlan: Operation not supported")
    async with run_overlay(bootstrap(), machine) as overlay:
        assert await get_overlay_status(overlay) == (OverlayStatus.DEGRADED, "cannot AddVxlan: Operation not supported")
        assert await overlay.get_container_network() is not None, "containers of this node can still reach each other"
        machine.broken = EngineUnavailable("the engine is stopping")
        assert await get_overlay_status(overlay) == (OverlayStatus.DEGRADED, "the engine is stopping")
        machine.broken = None
        assert await get_overlay_status(overlay) == _CONNECTED


async def test_an_encrypted_overlay_never_falls_back_to_unencrypted_packets(autojump_clock: trio.abc.Clock) -> None:
    feed, machine = bootstrap(Encryption.WIREGUARD), Machine()
    async with run_overlay(feed, machine) as overlay:
        assert await get_overlay_status(overlay) == (OverlayStatus.DEGRADED, "missing: WireGuard")
        assert {route.link for route in machine.kernel.routes} == {""}
        assert "HIVEMIND-OVERLAY" in machine.tables.saved, "containers can still reach the Internet"
        machine.can_encrypt = True
        assert await get_overlay_status(overlay) == _CONNECTED
        assert overlay.report is not None
        assert overlay.report.capability("wireguard") == Capability("wireguard", True, "a fake")
        assert {route.link for route in machine.kernel.routes} == {"", WIREGUARD}


async def test_a_network_with_containers_is_kept_when_the_mtu_shrinks(autojump_clock: trio.abc.Clock) -> None:
    feed, machine = bootstrap(), Machine()
    machine.can_encrypt = True
    async with run_overlay(feed, machine) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        machine.found[NETWORK] = NetworkState(machine.found[NETWORK].spec, ("41",))
        feed.accepted(c.EncryptOverlay(Encryption.OFF))
        node = feed.state.nodes["n1"]
        for name in ("n1", "n2"):
            feed.accepted(c.ReportOverlay(name, node.boot_id, overlay.report))
        feed.accepted(c.EncryptOverlay(Encryption.WIREGUARD))
        assert await get_overlay_status(overlay) == _CONNECTED
        assert machine.found[NETWORK].spec.mtu == 1450
        assert machine.kernel.links[BRIDGE].mtu == 1440


def make_state_advertising(address: str, encryption: Encryption = Encryption.OFF) -> Feed:
    feed = Feed(network=Network(encryption=encryption))
    feed.accepted(c.AddNode("n1", replace(facts(1), address=address, overlay=OverlayMode.VXLAN, overlay_key=OWN_KEY)))
    feed.accepted(c.AddNode("n2", replace(facts(2), address="192.0.2.2", overlay=OverlayMode.VXLAN, overlay_key="k")))
    return feed


async def test_behind_nat_the_tunnel_uses_the_default_route(autojump_clock: trio.abc.Clock) -> None:
    machine = Machine()
    machine.can_encrypt = True
    async with run_overlay(make_state_advertising("203.0.113.1"), machine) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        tunnel = machine.kernel.links[VXLAN].vxlan
        assert (tunnel.local, tunnel.underlay) == ("10.0.0.2", "eth0")
    for address, keepalive_s in (("203.0.113.1", 25), ("10.0.0.2", 0)):
        async with run_overlay(make_state_advertising(address, Encryption.WIREGUARD), machine) as overlay:
            assert await get_overlay_status(overlay) == _CONNECTED
            assert [peer.keepalive_s for peer in machine.kernel.wireguard.peers] == [keepalive_s]


async def test_a_vpn_that_is_late_or_down_is_not_replaced_by_the_default_route(autojump_clock: trio.abc.Clock) -> None:
    machine = Machine()
    async with run_overlay(make_state_advertising("100.64.0.1"), machine) as overlay:
        assert (await get_overlay_status(overlay))[1].endswith("advertised address 100.64.0.1: is its VPN running?")
        assert await overlay.get_container_network() is not None
        assert not machine.kernel.forwarding
        machine.kernel.links["vpn"] = Link(name="vpn", mtu=1280, up=True, addresses=frozenset({"100.64.0.1/32"}))
        assert await get_overlay_status(overlay) == _CONNECTED
        assert (machine.kernel.links[VXLAN].vxlan.underlay, machine.kernel.links[VXLAN].mtu) == ("vpn", 1230)
    machine.kernel.links["vpn"] = Link(name="vpn", mtu=1420, up=True, addresses=frozenset({"10.8.0.1/32"}))
    async with run_overlay(make_state_advertising("10.8.0.1"), machine) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        machine.kernel.delete("vpn")
        machine.kernel.delete(VXLAN)
        assert (await get_overlay_status(overlay))[
            1
        ] == "no interface of this machine has the advertised address 10.8.0.1"
        assert VXLAN not in machine.kernel.links


async def test_vxlan_over_a_small_ipv6_link_carries_ipv4_only(autojump_clock: trio.abc.Clock) -> None:
    feed, machine = make_state_advertising("fd00::1"), Machine()
    machine.has_ipv6 = True
    machine.kernel.links["vpn"] = Link(name="vpn", mtu=1280, up=True, addresses=frozenset({"fd00::1/128"}))
    feed.accepted(c.ExtendOverlay("fd12::/48", ipv6=True))
    async with run_overlay(feed, machine) as overlay:
        assert "no IPv6: raise the MTU of vpn to 1350," in (await get_overlay_status(overlay))[1]
        assert (machine.kernel.links[VXLAN].mtu, machine.found[NETWORK].spec.subnet6) == (1210, "")


async def test_an_ipv6_range_gives_containers_an_ipv6_address(autojump_clock: trio.abc.Clock) -> None:
    feed, machine = bootstrap(), Machine()
    async with run_overlay(feed, machine) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        feed.accepted(c.ExtendOverlay("fd12:3456:789a::/48", ipv6=True))
        assert await get_overlay_status(overlay) == (OverlayStatus.DEGRADED, "its containers have no IPv6: turned off")
        assert not machine.found[NETWORK].spec.subnet6
        machine.has_ipv6 = True
        old = machine.found[NETWORK]
        machine.found[NETWORK] = NetworkState(old.spec, ("41",))
        current, reason = await get_overlay_status(overlay)
        assert (current, "its network was created without IPv6" in reason) == (OverlayStatus.DEGRADED, True)
        machine.found[NETWORK] = old
        assert await get_overlay_status(overlay) == _CONNECTED
        assert machine.found[NETWORK].spec.gateway6 == "fd12:3456:789a::1"
        assert {"10.244.0.1/24", "fd12:3456:789a::1/64"} == machine.kernel.links[BRIDGE].addresses
        assert Route("fd12:3456:789a:1::/64", "fe80::af4:100", VXLAN, False) in machine.kernel.routes
        assert "-s fd12:3456:789a::/48" in machine.tables6.saved
        await overlay.remove()
        assert machine.tables6.saved == _RULES


async def test_a_network_of_another_owner_is_replaced_only_if_it_is_unused(
    autojump_clock: trio.abc.Clock,
) -> None:
    machine = Machine()
    spec = NetworkSpec(name=NETWORK, bridge="br-x", subnet="10.9.0.0/24", gateway="10.9.0.1", mtu=0, labels={})
    machine.found[NETWORK] = NetworkState(spec, ("7",))
    async with run_overlay(bootstrap(), machine) as overlay:
        current, reason = await get_overlay_status(overlay)
        assert (current, "with another owner, and containers use it" in reason) == (OverlayStatus.DEGRADED, True)
        assert await overlay.get_container_network() is None
        machine.found[NETWORK] = NetworkState(spec, ())
        assert await get_overlay_status(overlay) == _CONNECTED
        assert machine.found[NETWORK].spec.labels == _OWN


async def test_a_node_without_a_subnet_is_degraded(autojump_clock: trio.abc.Clock) -> None:
    feed = Feed(network=replace(CLUSTER.network, ranges=("10.244.0.0/24",)))
    feed.accepted(c.AddNode("n0", replace(facts(9), overlay=OverlayMode.VXLAN)))
    feed.accepted(c.AddNode("n1", replace(facts(1), overlay=OverlayMode.VXLAN)))
    async with run_overlay(feed, Machine()) as overlay:
        current, reason = await get_overlay_status(overlay)
        assert (current, "ranges are exhausted" in reason) == (OverlayStatus.DEGRADED, True)
        assert await overlay.get_container_network() is None
        feed.accepted(c.ExtendOverlay("10.246.0.0/16"))
        assert await get_overlay_status(overlay) == _CONNECTED


async def test_removal_undoes_the_whole_setup(autojump_clock: trio.abc.Clock) -> None:
    machine = Machine()
    before = machine.kernel.read_state()
    async with run_overlay(bootstrap(), machine) as overlay:
        await get_overlay_status(overlay)
        await overlay.remove()
        assert machine.kernel.read_state() == before
        assert machine.tables.saved == _RULES
        assert not machine.found


async def test_a_slow_setup_puts_no_container_on_the_default_network(
    autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = Machine()
    create = machine.create

    async def create_slowly(spec: NetworkSpec) -> None:
        await trio.sleep(15)
        await create(spec)

    monkeypatch.setattr(machine, "create", create_slowly)
    async with run_overlay(bootstrap(), machine) as overlay:
        with pytest.raises(NetworkNotReady):
            await overlay.get_container_network()
        assert await overlay.get_container_network() == NetworkAttachment(NETWORK, ("10.244.0.1",))


@pytest.mark.parametrize("is_daemon_new", [False, True])
async def test_no_container_gets_another_network_after_a_prune(
    autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch, is_daemon_new: bool
) -> None:
    """The engine returns without the network, and the agent creates containers before the overlay has noticed."""
    machine = Machine()
    create, find = machine.create, machine.find

    async def create_slowly(spec: NetworkSpec) -> None:
        await trio.sleep(3)
        await create(spec)

    async def refuse(name: str) -> None:
        raise EngineUnavailable("connection refused")

    monkeypatch.setattr(machine, "create", create_slowly)
    monkeypatch.setattr(machine, "find", refuse if is_daemon_new else find)
    async with run_overlay(bootstrap(), machine) as overlay:
        await get_overlay_status(overlay)
        machine.found.clear()
        monkeypatch.setattr(machine, "find", find)
        with trio.fail_after(20):
            while NETWORK not in machine.found:
                with pytest.raises(NetworkNotReady):
                    await overlay.get_container_network()
                await trio.sleep(0.07)
        await trio.sleep(1)
        assert await overlay.get_container_network() == NetworkAttachment(NETWORK, ("10.244.0.1",))


async def test_forwarding_is_enabled_for_an_engine_that_requires_it(autojump_clock: trio.abc.Clock) -> None:
    machine = Machine()
    machine.awaits_forwarding = True
    async with run_overlay(bootstrap(), machine) as overlay:
        assert await overlay.get_container_network() is not None


_ACCEPTING = _RULES.replace("DROP", "ACCEPT")


async def _observe_routing(feed: Feed, machine: Machine) -> str:
    """Run a daemon, and return "open" or "closed" if its report and its IPv4 rules agree on that."""
    async with run_overlay(feed, machine) as overlay:
        assert await get_overlay_status(overlay) == _CONNECTED
        assert overlay.report is not None
        assert overlay.report.has_open_routing == (ROUTED not in machine.tables.saved)
        return "open" if overlay.report.has_open_routing else "closed"


async def _make_upgraded_machine(feed: Feed, rules: str) -> Machine:
    """Return a machine with the network of an earlier version, and no decision."""
    machine = Machine()
    await _observe_routing(feed, machine)
    machine.tables, machine.decision = FakeTables(rules), None
    return machine


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_a_node_with_routing_disabled_stays_so_under_any_policy(
    autojump_clock: trio.abc.Clock, is_upgraded: bool
) -> None:
    feed = bootstrap()
    machine = await _make_upgraded_machine(feed, _RULES) if is_upgraded else Machine()
    if not is_upgraded:
        machine.tables = FakeTables(_ACCEPTING)
    assert await _observe_routing(feed, machine) == "closed"
    machine.tables = FakeTables(_ACCEPTING)
    assert await _observe_routing(feed, machine) == "closed"


@pytest.mark.parametrize("choice", ["none", "192.0.2.7"])
async def test_an_upgraded_node_keeps_routing_until_an_admin_chooses(
    autojump_clock: trio.abc.Clock, choice: str
) -> None:
    feed = bootstrap()
    machine = await _make_upgraded_machine(feed, _ACCEPTING)
    assert await _observe_routing(feed, machine) == "open"
    machine.tables = FakeTables(_RULES)
    assert await _observe_routing(feed, machine) == "open", "the decision is stored, and not made again"
    feed.accepted(c.SetSetting("overlay.routed_from", choice))
    assert await _observe_routing(feed, machine) == "closed"
    feed.accepted(c.UnsetSetting("overlay.routed_from"))
    machine.tables = FakeTables(_ACCEPTING)
    assert await _observe_routing(feed, machine) == "closed"

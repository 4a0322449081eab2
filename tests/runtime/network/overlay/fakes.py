"""A kernel and its iptables made of dictionaries and lists, and overlay plans, for tests."""

from collections.abc import Iterable
from typing import assert_never

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.overlay_network import Encryption, Network, OverlayMode
from runtime.network.overlay import kernel_changes, reconciler
from runtime.network.overlay.address_ranges import HostNetwork
from runtime.network.overlay.kernel_changes import AnyChange
from runtime.network.overlay.kernel_state import KernelState, Link, Route, VxlanSettings, WireguardSettings
from runtime.network.overlay.plan import VXLAN, WIREGUARD, OverlayPlan, plan
from tests.consensus.making import Feed, facts

OWN_KEY = "own key"
_ETH0 = Link(name="eth0", mtu=1500, up=True, mac="02:00:00:00:00:01", addresses=frozenset({"10.0.0.2/24"}))


class FakeKernel:
    """Applies changes to dictionaries as the kernel would."""

    def __init__(self) -> None:
        self.links = {"lo": Link(name="lo", mtu=65536, up=True, addresses=frozenset({"127.0.0.1/8"})), "eth0": _ETH0}
        self.routes: set[Route] = set()
        self.neighbours: dict[str, str] = {}
        self.forwarding: dict[str, str] = {}
        self.wireguard: WireguardSettings | None = None
        self.own_networks: tuple[HostNetwork, ...] = ()

    def read_state(self) -> KernelState:
        return KernelState(
            links=dict(self.links),
            routes=frozenset(self.routes),
            neighbours=frozenset(self.neighbours.items()),
            forwarding=frozenset(self.forwarding.items()),
            wireguard=self.wireguard,
            own_networks=self.own_networks,
            default_sources=("10.0.0.2",),
        )

    def delete(self, name: str) -> None:
        del self.links[name]
        self.routes = {route for route in self.routes if route.link != name}
        if name == VXLAN:
            self.neighbours, self.forwarding = {}, {}
        if name == WIREGUARD:
            self.wireguard = None

    def apply(self, due: Iterable[AnyChange]) -> None:
        for change in due:
            self._apply(change)

    def _apply(self, change: AnyChange) -> None:
        match change:
            case kernel_changes.AddBridge(name, mtu, mac):
                assert name not in self.links
                self.links[name] = Link(name=name, mtu=mtu, up=False, mac=mac)
            case kernel_changes.AddVxlan(name, mtu, mac, vni, port, local, underlay):
                assert name not in self.links
                vxlan = VxlanSettings(vni, port, local, underlay, False)
                self.links[name] = Link(name=name, mtu=mtu, up=False, mac=mac, vxlan=vxlan)
            case kernel_changes.AddWireguard(name):
                assert name not in self.links
                self.links[name] = Link(name=name, mtu=1420, up=False)
                self.wireguard = WireguardSettings("", 0, frozenset())
            case kernel_changes.ConfigureWireguard(_, port, peers):
                self.wireguard = WireguardSettings(OWN_KEY, port, frozenset(peers))
            case kernel_changes.DeleteLink(name):
                self.delete(name)
            case kernel_changes.SetLink(name, mtu):
                self.links[name] = replace(self.links[name], mtu=mtu, up=True)
            case kernel_changes.SetMac(name, mac):
                self.links[name] = replace(self.links[name], mac=mac)
            case kernel_changes.AddAddress(name, address):
                link = self.links[name]
                self.links[name] = replace(link, addresses=link.addresses | {address})
            case kernel_changes.AddRoute(route):
                assert not route.link or self.links[route.link].up
                self.routes = {known for known in self.routes if known.key != route.key} | {route}
            case kernel_changes.DeleteRoute(route):
                self.routes.remove(route)
            case kernel_changes.SetNeighbour(_, address, mac):
                self.neighbours[address] = mac
            case kernel_changes.DeleteNeighbour(_, address):
                del self.neighbours[address]
            case kernel_changes.AddForwarding(_, mac, address):
                self.forwarding[mac] = address
            case kernel_changes.DeleteForwarding(_, mac, address):
                assert self.forwarding.pop(mac) == address
            case _:
                assert_never(change)


def settle(kernel: FakeKernel, wanted: OverlayPlan) -> None:
    """Applies the reconciler's changes until none are due."""
    for _ in range(4):
        due = reconciler.compute_changes(wanted, kernel.read_state())
        if not due:
            return
        kernel.apply(due)
    raise AssertionError(f"not settled: {due}")


def plan_of(nodes: int, mode: OverlayMode = OverlayMode.VXLAN, encryption: Encryption = Encryption.OFF) -> OverlayPlan:
    """The plan of node n1 in a cluster of this size, without direct routes."""
    feed = Feed(network=Network(encryption=encryption))
    for number in range(1, nodes + 1):
        key = OWN_KEY if number == 1 else f"key{number}"
        feed.accepted(c.AddNode(f"n{number}", replace(facts(number), overlay=mode, overlay_key=key)))
    wanted = plan(feed.state, "n1")
    assert wanted is not None
    return replace(wanted, direct_nodes=None)


class FakeTables:
    """Implements those commands of iptables-restore --noflush that the overlay uses."""

    def __init__(self, saved: str) -> None:
        self.tables: dict[str, list[str]] = {}
        for line in saved.splitlines():
            if line.startswith("*"):
                rows = self.tables.setdefault(line[1:], [])
            elif line != "COMMIT":
                rows.append(line)

    @property
    def saved(self) -> str:
        return "".join("\n".join([f"*{name}", *rows, "COMMIT", ""]) for name, rows in self.tables.items())

    def restore(self, text: str) -> None:
        for line in text.splitlines():
            words = line.split()
            if line.startswith("*"):
                rows = self.tables.setdefault(line[1:], [])
            elif line.startswith(":") and words[1] != "-":
                rows[:] = [line, *(row for row in rows if not row.startswith(f"{words[0]} "))]
            elif line.startswith(":"):
                rows[:] = [row for row in rows if not row.startswith(f"-A {words[0][1:]} ")]
                if line not in rows:
                    rows.append(line)
            elif words[0] == "-A":
                rows.append(line)
            elif words[0] == "-I":
                position = int(words.pop(2)) if words[2].isdigit() else 1
                chain = [number for number, row in enumerate(rows) if row.startswith(f"-A {words[1]} ")]
                at = ([*chain, chain[-1] + 1] if chain else [0])[position - 1]
                rows.insert(at, " ".join(["-A", *words[1:]]))
            elif words[0] == "-D":
                rows.remove(line.replace("-D", "-A", 1))
            elif words[0] == "-F":
                rows[:] = [row for row in rows if not row.startswith(f"-A {words[1]} ")]
            elif words[0] == "-X":
                rows[:] = [row for row in rows if not row.startswith(f":{words[1]} ")]

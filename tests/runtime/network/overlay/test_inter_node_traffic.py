"""Tests with the real kernel that DOCKER-USER restricts outside machines, but not the overlay between nodes."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from consensus.model.overlay_network import Encryption, OverlayMode
from runtime.network.overlay import iptables_rules, marking_rules
from runtime.network.overlay.plan import BRIDGE, VXLAN, OverlayPlan
from tests.runtime.network.nft.kernel import GATEWAY, GATEWAY6, PORTS, Wiring, to_ipv6
from tests.runtime.network.overlay.fakes import plan_of

pytestmark = pytest.mark.lab
_LOCAL, _REMOTE = "10.244.0.2", "10.244.1.2"
_OFFICE, _STRANGER = "198.51.0.1", "198.51.0.2"
_TRANSPORTS = {
    "direct-4": (4, OverlayMode.VXLAN, "eth0"),
    "host-gw-6": (6, OverlayMode.HOST_GW, "eth0"),
    "tunnel-4": (4, OverlayMode.VXLAN, VXLAN),
    "tunnel-6": (6, OverlayMode.VXLAN, VXLAN),
}
_PORT, _PUBLISHED = PORTS[1], 8080
_RESTRICTIONS = {
    "manual": f"-i eth+ ! -s OFFICE -p udp -m conntrack --ctorigdstport {_PORT} --ctdir ORIGINAL -j DROP",
    "docker": "-i eth+ ! -s OFFICE -j DROP",
    "outgoing": f"-i {BRIDGE} -j DROP",
    "everything": "-j DROP",
}


class Node:
    """A node with one container, another node's container behind `link`, and two outside machines."""

    def __init__(self, stack: ExitStack, version: int, mode: OverlayMode, link: str) -> None:
        links = {_LOCAL: BRIDGE, _REMOTE: link, _OFFICE: "eth1", _STRANGER: "eth2"}
        self._wiring, self._is_ipv6 = Wiring(list(links), stack, ipv6=True, links=links), version == 6
        self._program = "ip6tables" if self._is_ipv6 else "iptables"
        self.plan = replace(plan_of(2, mode), direct_nodes=frozenset(), subnet6="fd12::/64", ranges6=("fd12::/48",))
        subprocess.run(["ip", "address", "add", GATEWAY6, "dev", "lo"], check=True)
        self.run("-N DOCKER-USER", "-A FORWARD -j DOCKER-USER")

    def _convert(self, address: str) -> str:
        return to_ipv6(address) if self._is_ipv6 else address

    def run(self, *rules: str) -> None:
        for rule in rules:
            subprocess.run([self._program, *rule.replace("OFFICE", self._convert(_OFFICE)).split()], check=True)

    def publish(self, container: str) -> None:
        target = f"[{to_ipv6(container)}]" if self._is_ipv6 else container
        self.run(f"-t nat -A PREROUTING -p udp --dport {_PUBLISHED} -j DNAT --to-destination {target}:{_PORT}")

    def _render_changes(self, plan: OverlayPlan) -> str | None:
        saved = subprocess.run([f"{self._program}-save"], capture_output=True, text=True, check=True).stdout
        return iptables_rules.render_restore_input(saved, plan, "eth0") or marking_rules.render_restore_input(saved)

    def update_rules(self) -> None:
        """Update the overlay's rules, and then the marking."""
        plan = iptables_rules.convert_plan_to_ipv6(self.plan) if self._is_ipv6 else self.plan
        for _ in range(2):
            subprocess.run(
                [f"{self._program}-restore", "-n"], input=self._render_changes(plan) or "", text=True, check=True
            )
        assert self._render_changes(plan) is None

    def reaches(self, source: str, target: str, port: int = _PORT) -> bool:
        return self._wiring.follow(self._convert(source), (self._convert(target), port)) is not None

    def gets_reply(self, source: str, target: str, port: int) -> bool:
        return self._wiring.gets_reply(self._convert(source), (self._convert(target), port))


@pytest.fixture(params=_TRANSPORTS.values(), ids=_TRANSPORTS)
def node(request: pytest.FixtureRequest, own_network: None) -> Iterator[Node]:
    with ExitStack() as stack:
        made = Node(stack, *request.param)
        made.update_rules()
        yield made


@pytest.mark.parametrize("rule", _RESTRICTIONS.values(), ids=_RESTRICTIONS)
def test_containers_of_different_nodes_reach_each_other(node: Node, rule: str) -> None:
    def check() -> None:
        assert node.gets_reply(_REMOTE, _LOCAL, _PORT)
        assert node.gets_reply(_LOCAL, _REMOTE, _PORT)
        assert not node.reaches(_STRANGER, _LOCAL)

    node.run(f"-I DOCKER-USER {rule}")
    check()
    # A restarting Docker moves its jump to the top.
    node.run("-D FORWARD -j DOCKER-USER", "-I FORWARD -j DOCKER-USER")
    node.update_rules()
    check()


@pytest.mark.parametrize("container", [_LOCAL, _REMOTE])
def test_only_allowed_clients_reach_a_published_port(node: Node, container: str) -> None:
    node.publish(container)
    node.run(f"-I DOCKER-USER {_RESTRICTIONS['docker']}")
    node.update_rules()
    assert node.gets_reply(_OFFICE, GATEWAY, _PUBLISHED)
    assert not node.reaches(_STRANGER, GATEWAY, _PUBLISHED)


@pytest.mark.parametrize("action", ["-I", "-A"])
def test_a_containers_address_does_not_exempt_a_client_of_a_published_port(node: Node, action: str) -> None:
    node.publish(_LOCAL)
    assert node.reaches(_REMOTE, GATEWAY, _PUBLISHED)
    node.run(f"{action} DOCKER-USER -m conntrack --ctorigdstport {_PUBLISHED} -j DROP")
    node.update_rules()
    assert not node.reaches(_REMOTE, GATEWAY, _PUBLISHED)


def test_outgoing_traffic_can_be_restricted(node: Node) -> None:
    assert node.reaches(_LOCAL, _STRANGER)
    node.run(f"-I DOCKER-USER {_RESTRICTIONS['outgoing']}")
    node.update_rules()
    assert not node.reaches(_LOCAL, _STRANGER)


@pytest.mark.parametrize("node", [_TRANSPORTS["direct-4"]], indirect=True)
@pytest.mark.parametrize("encryption", Encryption)
def test_the_underlay_is_restricted_if_the_overlay_needs_its_tunnel(node: Node, encryption: Encryption) -> None:
    node.plan = replace(node.plan, direct_nodes=None, encryption=encryption)
    node.run(f"-I DOCKER-USER {_RESTRICTIONS['docker']}")
    node.update_rules()
    assert not node.reaches(_REMOTE, _LOCAL)


@pytest.mark.parametrize("node", [_TRANSPORTS["direct-4"]], indirect=True)
def test_a_lan_within_the_overlays_range_is_restricted(node: Node) -> None:
    node.plan = replace(node.plan, excluded=("10.244.1.0/24",))
    node.update_rules()
    assert (node.reaches(_LOCAL, _REMOTE), node.reaches(_REMOTE, _LOCAL)) == (True, False)
    node.run(f"-I DOCKER-USER {_RESTRICTIONS['outgoing']}")
    assert not node.reaches(_LOCAL, _REMOTE)

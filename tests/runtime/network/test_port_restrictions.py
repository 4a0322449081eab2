"""Tests with the real kernel that the daemon's listeners serve only clients that DOCKER-USER lets pass."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
import trio

from runtime.network import udp_reply_source
from runtime.network.client_admission import is_client_admitted
from runtime.network.overlay import marking_rules
from runtime.network.port_restrictions import PortRestrictions
from tests.runtime.network.nft.kernel import GATEWAY, GATEWAY6, Wiring, to_ipv6

pytestmark = pytest.mark.lab
_OFFICE, _STRANGER = "198.51.0.1", "198.51.0.2"
_PORT, _OTHER_PORT = 8080, 8081
_TO_PORT = f"-p udp -m conntrack --ctorigdstport {_PORT} --ctdir ORIGINAL"
_RESTRICTIONS = {
    "negated": [f"-A DOCKER-USER ! -s OFFICE {_TO_PORT} -j DROP"],
    "accepted": ["-A DOCKER-USER -s OFFICE -j ACCEPT", f"-A DOCKER-USER {_TO_PORT} -j REJECT"],
    "nested": [
        *("-N office", "-N refuse", "-A office -s OFFICE -j ACCEPT", "-A refuse -j LOG", "-A refuse -j DROP"),
        *("-A DOCKER-USER -j office", f"-A DOCKER-USER {_TO_PORT} -m comment --comment 'a -j b' -g refuse"),
        "-A DOCKER-USER -j ACCEPT",
    ],
    "other rules": [
        "-A DOCKER-USER -p tcp --tcp-flags SYN,RST SYN -j TCPMSS --clamp-mss-to-pmtu",
        "-A DOCKER-USER -m policy --dir out --pol ipsec -j ACCEPT",
        "-A DOCKER-USER -s OFFICE -j RETURN",
        f"-A DOCKER-USER {_TO_PORT} -j DROP",
    ],
}


class Node:
    """A node with two clients, and a UDP socket for each port."""

    def __init__(self, stack: ExitStack, version: int) -> None:
        self._wiring, self._is_ipv6 = Wiring([_OFFICE, _STRANGER], stack, ipv6=True), version == 6
        subprocess.run(["ip", "address", "add", GATEWAY6, "dev", "lo"], check=True)
        self._program = "ip6tables" if self._is_ipv6 else "iptables"
        self._restrictions = PortRestrictions()
        self._restrictions.set_versions(frozenset({version}))
        self._sockets = {}
        for port in (_PORT, _OTHER_PORT):
            family = socket.AF_INET6 if self._is_ipv6 else socket.AF_INET
            server = self._sockets[port] = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            server.setsockopt(*udp_reply_source.get_pktinfo_option(family))
            server.setblocking(False)
            server.bind(("", port))

    def run(self, *rules: str) -> None:
        for rule in rules:
            arguments = rule.replace("OFFICE", to_ipv6(_OFFICE) if self._is_ipv6 else _OFFICE)
            subprocess.run(f"{self._program} {arguments}", shell=True, check=True)

    def dump(self) -> str:
        return subprocess.run([f"{self._program}-save"], capture_output=True, text=True, check=True).stdout

    def restore(self, text: str | None) -> None:
        subprocess.run([f"{self._program}-restore", "--noflush"], input=text, text=True, check=True)

    def update_marking(self) -> None:
        self.restore(marking_rules.render_restore_input(self.dump()))
        assert marking_rules.render_restore_input(self.dump()) is None

    def serves(self, client: str, port: int = _PORT) -> bool | None:
        """Return whether the daemon would serve a new flow; None if its datagram does not arrive."""
        source, target = (to_ipv6(client), GATEWAY6) if self._is_ipv6 else (client, GATEWAY)
        self._wiring.follow(source, (target, port))
        try:
            _, ancillary, _, sender = self._sockets[port].recvmsg(10, udp_reply_source.ANCILLARY_BYTES)
        except BlockingIOError:
            return None
        reply = udp_reply_source.make_reply_ancillary(ancillary)
        server = udp_reply_source.find_local_endpoint(self._sockets[port].getsockname(), reply)
        return trio.run(is_client_admitted, self._restrictions, "udp", sender[:2], server)


@pytest.fixture(params=[4, 6])
def node(request: pytest.FixtureRequest, own_network: None) -> Iterator[Node]:
    with ExitStack() as stack:
        made = Node(stack, request.param)
        made.run("-N DOCKER-USER", "-A FORWARD -j DOCKER-USER")
        yield made


@pytest.mark.parametrize("rules", _RESTRICTIONS.values(), ids=_RESTRICTIONS)
def test_a_listener_follows_the_restrictions_and_serves_nobody_after_a_flush(node: Node, rules: list[str]) -> None:
    node.run(*rules)
    node.update_marking()
    assert (node.serves(_OFFICE), node.serves(_STRANGER), node.serves(_STRANGER, _OTHER_PORT)) == (True, False, True)
    node.run("-F")
    assert (node.serves(_OFFICE), node.serves(_STRANGER)) == (False, False)
    subprocess.run(["nft", "flush", "ruleset"], check=True)
    assert (node.serves(_OFFICE), node.serves(_STRANGER)) == (False, False)


def test_an_accept_rule_does_not_open_what_the_hosts_firewall_closes(node: Node) -> None:
    node.run(*_RESTRICTIONS["accepted"], f"-A INPUT -p udp --dport {_PORT} -j DROP")
    node.update_marking()
    assert node.serves(_OFFICE) is None


def test_the_marking_follows_changes_and_is_removed_completely(node: Node) -> None:
    node.run(*_RESTRICTIONS["nested"])
    node.update_marking()
    node.run("-F DOCKER-USER", "-I INPUT -j ACCEPT", "-A DOCKER-USER -s OFFICE -j DROP")
    node.update_marking()
    assert (node.serves(_OFFICE), node.serves(_STRANGER)) == (False, True)
    assert "HIVEMIND-USER-1" not in node.dump()
    node.restore(marking_rules.render_removal_input(node.dump()))
    assert "HIVEMIND" not in node.dump()

"""Detect nodes that cannot be reached through the overlay's tunnel, by probing a few of them. Does no I/O.

Gossip and the peer channel do not use the tunnel, so they would not notice a firewall that blocks the tunnel's port.
Each node probes the nodes that follow it in subnet order, so that every node is probed by equally many others. A probe
consists of a short packet and a maximum-size packet, because some paths drop only long packets.
"""

import enum
import ipaddress
from collections.abc import Callable

from runtime.network.overlay.plan import TUNNEL_PORTS, OverlayPlan, Peer
from runtime.network.overlay.probe_tracker import ProbeTracker

PROBED_NODES = 3
MAX_MISSES = 3
"""The number of consecutive unanswered probes after which a node is reported as unreachable. Single packets may be
lost.
"""


class ProbeSize(enum.Enum):
    SHORT = "short"
    FULL = "full"


Probe = tuple[str, ProbeSize]
"""The probed node, and the length of the packet."""


class TunnelProbes:
    """Chooses which nodes to probe through the tunnel, and tracks their missed probes.

    The methods' `should_answer` argument returns whether a node is up; other nodes are not probed.
    """

    def __init__(self) -> None:
        self._tracker: ProbeTracker[Probe] = ProbeTracker()

    def start_probe_round(self, plan: OverlayPlan, should_answer: Callable[[str], bool]) -> list[Peer]:
        """Start a round and return the nodes to probe. Unanswered probes of the previous round count as missed."""
        peers = choose_peers_to_probe(plan, should_answer)
        names = {peer.node_id for peer in peers}
        self._tracker.end_round(lambda probe: probe[0] in names)
        self._tracker.begin_round((name, length) for name in names for length in ProbeSize)
        return peers

    def list_responding_peers(self, plan: OverlayPlan, should_answer: Callable[[str], bool]) -> list[Peer]:
        """Return the probed nodes that responded to their last short probe."""
        return [
            peer
            for peer in choose_peers_to_probe(plan, should_answer)
            if not self._tracker.count_misses((peer.node_id, ProbeSize.SHORT))
        ]

    def list_nodes_with_misses(self, plan: OverlayPlan) -> list[str]:
        """Return the ids of the nodes that have missed a probe of the previous round."""
        names = (peer.node_id for peer in plan.peers)
        return [name for name in names if any(self._tracker.count_misses((name, length)) for length in ProbeSize)]

    def record_response(self, probe: Probe) -> None:
        self._tracker.record_response(probe)

    def reset(self, node_id: str) -> None:
        """Clear a node's missed probes, for example because packets to it take another path from now on."""
        for length in ProbeSize:
            self._tracker.reset((node_id, length))

    def problems(self, plan: OverlayPlan, full_bytes: int) -> tuple[str, ...]:
        """Return user-facing messages about unreachable nodes. `full_bytes` is the size of the long probes."""
        problems = []
        for peer in plan.peers:
            if self._tracker.count_misses((peer.node_id, ProbeSize.SHORT)) >= MAX_MISSES:
                problems.append(_describe_unreachable_peer(plan, peer))
            elif self._tracker.count_misses((peer.node_id, ProbeSize.FULL)) >= MAX_MISSES:
                problems.append(
                    f"packets of {full_bytes} bytes do not reach {peer.node_id} through the overlay:"
                    f" check the MTU {_format_address_pair(plan, peer)}"
                )
        return tuple(problems)


def choose_peers_to_probe(plan: OverlayPlan, should_answer: Callable[[str], bool]) -> list[Peer]:
    """Return the nodes that this node probes: the next `PROBED_NODES` live nodes in subnet order."""
    own = ipaddress.IPv4Network(plan.subnet)

    def order(peer: Peer) -> tuple[bool, ipaddress.IPv4Network]:
        subnet = ipaddress.IPv4Network(peer.subnet)
        return subnet < own, subnet

    return sorted((peer for peer in plan.peers if should_answer(peer.node_id)), key=order)[:PROBED_NODES]


def _describe_unreachable_peer(plan: OverlayPlan, peer: Peer) -> str:
    port = TUNNEL_PORTS.get(plan.tunnel_interface or "")
    cause = f"do packets from {plan.subnet} pass" if port is None else f"is {port}/udp open"
    return f"{peer.node_id} does not respond through the overlay: {cause} {_format_address_pair(plan, peer)}?"


def _format_address_pair(plan: OverlayPlan, peer: Peer) -> str:
    return f"between {plan.address} and {peer.address}"

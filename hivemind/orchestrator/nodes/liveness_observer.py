"""Collects the leader's observations of each node, from which `liveness` decides its status. No I/O.

Durations start when this leader first observes a node, and use its monotonic clock, because the wall clocks of
different leaders differ.
"""

from collections.abc import Iterable, Mapping

from msgspec import Struct

from consensus.model.node import Node, NodeStatus
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.membership_view import MemberState, MemberView


class LivenessEvidence(Struct, frozen=True, kw_only=True):
    """The leader's observations of one node.

    Attributes:
        view: the node's state in gossip, or None if gossip does not know the node.
        in_status_s: how long the node has had its replicated status, as seen by this leader.
        silent_s: how long the node has not responded to pings on the peer channel, or None if it is not being pinged.
        answers: whether the node responded to the last ping.
    """

    view: MemberView | None = None
    in_status_s: float = 0.0
    silent_s: float | None = None
    answers: bool = False


class _PingState(Struct):
    """Ping results for one node since it came under suspicion.

    `status` holds the node's status and boot id from when the suspicion began.
    """

    status: tuple[NodeStatus, str]
    heard_s: float
    answered: bool = False


class NodeObserver:
    """Collects observations of the nodes during one leadership term."""

    def __init__(self, self_id: str, config: OrchestratorConfig) -> None:
        self._self_id = self_id
        self._config = config
        self._views: Mapping[str, MemberView] = {}
        self._since_s: dict[str, tuple[NodeStatus, float]] = {}
        self._asked: dict[str, _PingState] = {}

    def update_and_list_suspects(
        self, nodes: Iterable[Node], views: Mapping[str, MemberView], now_s: float
    ) -> frozenset[str]:
        """Update the observations, and return the ids of the suspected nodes, which must be pinged."""
        self._views = views
        since_s: dict[str, tuple[NodeStatus, float]] = {}
        asked: dict[str, _PingState] = {}
        for node in nodes:
            before = self._since_s.get(node.id)
            since_s[node.id] = before if before is not None and before[0] is node.status else (node.status, now_s)
            if node.id != self._self_id and self._is_suspected(node, now_s - since_s[node.id][1]):
                status, known = (node.status, node.boot_id), self._asked.get(node.id)
                # Restart the count on a status change, so that a daemon that has just returned is not blamed for its
                # silence while it was down.
                asked[node.id] = known if known is not None and known.status == status else _PingState(status, now_s)
        self._since_s, self._asked = since_s, asked
        return frozenset(asked)

    def _is_suspected(self, node: Node, in_status_s: float) -> bool:
        view = self._views.get(node.id)
        if node.status is NodeStatus.READY:
            if view is None:
                return in_status_s >= self._config.unheard_grace_s
            return view.state is not MemberState.ALIVE
        if node.status is NodeStatus.RESTARTING:
            return True
        return node.status is NodeStatus.LOST and is_same_daemon_alive(node, view)

    def record_ping_response(self, node_id: str, now_s: float) -> None:
        """Record that the node responded to a ping."""
        asked = self._asked.get(node_id)
        if asked is not None:
            asked.heard_s, asked.answered = now_s, True

    def record_ping_failure(self, node_id: str) -> None:
        """Record that a ping failed."""
        asked = self._asked.get(node_id)
        if asked is not None:
            asked.answered = False

    def collect_liveness_evidence(self, now_s: float) -> dict[str, LivenessEvidence]:
        """Return the observations of all nodes from the last `update_and_list_suspects`, by node id."""
        return {
            node_id: self._collect_node_evidence(node_id, since_s, now_s)
            for node_id, (_, since_s) in self._since_s.items()
        }

    def _collect_node_evidence(self, node_id: str, since_s: float, now_s: float) -> LivenessEvidence:
        view, in_status_s = self._views.get(node_id), now_s - since_s
        if node_id == self._self_id:
            return LivenessEvidence(view=view, in_status_s=in_status_s, answers=True)
        asked = self._asked.get(node_id)
        if asked is None:
            return LivenessEvidence(view=view, in_status_s=in_status_s)
        return LivenessEvidence(
            view=view, in_status_s=in_status_s, silent_s=max(0.0, now_s - asked.heard_s), answers=asked.answered
        )

    def list_status_deadlines_s(self) -> list[float]:
        """Return the times at which a node's status may have to change even if nothing else happens."""
        config = self._config
        deadlines_s = [
            asked.heard_s + factor * config.lost_after_s for asked in self._asked.values() for factor in (0.5, 1)
        ]
        for node_id, (status, since_s) in self._since_s.items():
            if status is NodeStatus.RESTARTING:
                deadlines_s.append(since_s + config.restart_grace_s)
            elif status is NodeStatus.LOST:
                deadlines_s += [since_s + config.settle_s, since_s + config.voter_grace_s]
            elif status is NodeStatus.READY:
                deadlines_s.append(since_s + config.settle_s)
                if node_id not in self._views:
                    deadlines_s.append(since_s + config.unheard_grace_s)
        return deadlines_s


def is_same_daemon_alive(node: Node, view: MemberView | None) -> bool:
    """Return whether the daemon process that the cluster knows is alive in gossip and is not restarting.

    A new daemon process announces itself instead, with `StartNode`.
    """
    return view is not None and view.state is MemberState.ALIVE and not view.restarting and view.boot_id == node.boot_id

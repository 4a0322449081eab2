"""Decides when a node has been without a leader for so long that its streams must tell their clients."""

from api.deps import ClusterView
from api.http.errors import Unavailable

CUT_OFF_AFTER_S = 5.0
"""How long a node must be without a leader to count as cut off. Longer than an ordinary election, which should not end
any stream.
"""
_MIN_PAUSE_S = 0.5


def is_cut_off_from_leader(cluster: ClusterView) -> bool:
    """Return whether the cluster may be changing without this node's knowledge."""
    if cluster.unfit is not None:
        return True
    contact_s = cluster.last_leader_contact_s
    return cluster.leader_id is None and (contact_s is None or contact_s >= CUT_OFF_AFTER_S)


def compute_leader_check_delay_s(cluster: ClusterView) -> float:
    """Return how long a stream may sleep before it calls `is_cut_off_from_leader` again."""
    if is_cut_off_from_leader(cluster):
        return CUT_OFF_AFTER_S
    return max(_MIN_PAUSE_S, CUT_OFF_AFTER_S - (cluster.last_leader_contact_s or 0.0))


def require_leader_contact(cluster: ClusterView) -> None:
    """Raise Unavailable if this node is cut off from the leader, so that a new event stream would get no events."""
    if is_cut_off_from_leader(cluster):
        raise Unavailable(f"node {cluster.node_id} has no leader, so it gets no events; use another node")

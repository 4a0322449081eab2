"""Decides which nodes are ready, restarting, lost or gone.

A node is marked lost only if both gossip and the leader's direct pings over the peer channel fail to reach it. A lost
packet, or a firewall that closes the gossip port, must not move healthy containers.
"""

from collections.abc import Mapping

from consensus.commands import SetNodeStatus
from consensus.model.node import Node, NodeStatus
from consensus.store.state import State
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.membership_view import MemberState
from hivemind.orchestrator.nodes.liveness_observer import LivenessEvidence, is_same_daemon_alive


def plan_node_statuses(
    state: State, evidence: Mapping[str, LivenessEvidence], config: OrchestratorConfig
) -> list[SetNodeStatus]:
    """Return the commands for the node statuses that must change.

    A JOINING node becomes ready only through its own `StartNode` command.
    """
    changes = []
    for node in sorted(state.nodes.values(), key=lambda node: node.id):
        observed = evidence.get(node.id)
        change = None if observed is None else _decide_new_status(state, node, observed, config)
        if change is not None:
            status, message = change
            changes.append(
                SetNodeStatus(
                    node_id=node.id, expected=node.status, status=status, boot_id=node.boot_id, message=message
                )
            )
    return changes


def _find_restart_grace_s(state: State, node: Node, config: OrchestratorConfig) -> float:
    """Return how long a restarting daemon may take to come back before its node is marked lost.

    This is capped by the leases of the replicated volumes that it writes: once a lease has expired, the node is fenced
    and cannot write anyway.
    """
    written = (group for group in state.volume_groups.values() if group.writer == node.id and group.fence == "armed")
    return min((config.restart_grace_s, *(group.lease_s for group in written)))


def _decide_new_status(
    state: State, node: Node, observed: LivenessEvidence, config: OrchestratorConfig
) -> tuple[NodeStatus, str] | None:
    match node.status:
        case NodeStatus.READY:
            return _decide_ready_node_status(node, observed, config)
        case NodeStatus.RESTARTING:
            if is_same_daemon_alive(node, observed.view) and observed.answers:
                return NodeStatus.READY, ""
            if _announced_leave(node, observed):
                return NodeStatus.LEFT, "left"
            grace_s = _find_restart_grace_s(state, node, config)
            if observed.in_status_s >= grace_s and _is_silent_too_long(observed, config):
                return NodeStatus.LOST, f"did not come back within {grace_s:g} s of its restart"
        case NodeStatus.LOST:
            if is_same_daemon_alive(node, observed.view) and observed.answers:
                return NodeStatus.READY, ""
    return None


def _decide_ready_node_status(
    node: Node, observed: LivenessEvidence, config: OrchestratorConfig
) -> tuple[NodeStatus, str] | None:
    view = observed.view
    if view is not None and view.restarting and view.boot_id == node.boot_id:
        return NodeStatus.RESTARTING, "its daemon is restarting"
    if _announced_leave(node, observed):
        return NodeStatus.LEFT, "left"
    if (view is None or view.state is not MemberState.ALIVE) and _is_silent_too_long(observed, config):
        return NodeStatus.LOST, "it has stopped responding"
    return None


def _announced_leave(node: Node, observed: LivenessEvidence) -> bool:
    view = observed.view
    return view is not None and view.state is MemberState.LEFT and not view.restarting and view.boot_id == node.boot_id


def _is_silent_too_long(observed: LivenessEvidence, config: OrchestratorConfig) -> bool:
    return observed.silent_s is not None and observed.silent_s >= config.lost_after_s

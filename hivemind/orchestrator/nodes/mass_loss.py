"""Detects a mass loss of nodes, and raises the alert that pauses rescheduling.

While that alert is active, no task is moved off a lost node. When more than a third of the nodes are lost at once, the
cause is more likely a network switch than the nodes. They will probably come back with their tasks, and the remaining
nodes lack the capacity for all of them.
"""

from collections.abc import Mapping, Sequence

from consensus.commands import RaiseAlert, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.node import Node, NodeStatus
from consensus.queries.alert_reconciliation import raise_alert
from consensus.queries.nodes.forced_recovery import has_not_rejoined_since_recovery
from consensus.queries.volumes.volume_groups import find_mass_node_loss_alert
from consensus.store.state import State
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.membership_view import MemberState
from hivemind.orchestrator.nodes.liveness_observer import LivenessEvidence

_MIN_LOST_NODES = 2
"""Losing one node is never a mass loss, even if it is half of the cluster: its tasks move immediately."""


def is_rescheduling_paused(state: State) -> bool:
    """Whether tasks stay on their lost nodes because of a mass loss."""
    return find_mass_node_loss_alert(state) is not None


def plan_mass_loss_alert(
    state: State, evidence: Mapping[str, LivenessEvidence], config: OrchestratorConfig, wall_s: float
) -> list[RaiseAlert | ResolveAlert]:
    """Return the command that raises or resolves the alert, if needed. `wall_s` is Unix time, as in the state."""
    alert = find_mass_node_loss_alert(state)
    nodes = state.nodes.values()
    staying = [node for node in nodes if node.status in (NodeStatus.READY, NodeStatus.RESTARTING)]
    # Nodes that are about to be lost count, too, or the tasks of the first one would move before the others are lost.
    silent = [node for node in staying if _is_silent(node, evidence.get(node.id), config)]
    if alert is None:
        lost = [
            node
            for node in nodes
            if node.status is NodeStatus.LOST and _time_in_status_s(node, wall_s) < config.settle_s
        ]
        down, base = len(lost) + len(silent), len(lost) + len(staying)
        if down < _MIN_LOST_NODES or 3 * down <= base:
            return []
        return [
            raise_alert(
                state,
                AlertKind.MASS_NODE_LOSS,
                severity=Severity.CRITICAL,
                resource="cluster",
                message=_describe_loss(state, sorted(node.id for node in (*lost, *silent)), base),
                wall_s=wall_s,
            )
        ]
    loss_began_at_s = alert.created_at_s - 2 * config.settle_s
    lost = [node for node in nodes if node.status is NodeStatus.LOST and node.status_since_s >= loss_began_at_s]
    ready = sum(node.status is NodeStatus.READY for node in staying) - len(silent)
    settled = not silent and all(_time_in_status_s(node, wall_s) >= config.settle_s for node in (*lost, *staying))
    if settled and 2 * ready > len(lost) + len(staying):
        return [ResolveAlert(alert.id)]
    return []


def _describe_loss(state: State, down: Sequence[str], base: int) -> str:
    if all(has_not_rejoined_since_recovery(state, name) for name in down):
        return (
            f"{len(down)} of {base} nodes have not rejoined since `admin recover`; their containers are"
            " not rescheduled until a majority is stable. Rejoin them, or only if they are permanently gone, remove"
            f" them with `hivemind node rm {' '.join(down)} --force`"
        )
    return (
        f"{len(down)} of {base} nodes were lost at once; their containers are not rescheduled until a majority is"
        " stable. Check the network between the nodes"
    )


def _time_in_status_s(node: Node, wall_s: float) -> float:
    """Return how long the node has had its current status."""
    return wall_s - node.status_since_s


def _is_silent(node: Node, evidence: LivenessEvidence | None, config: OrchestratorConfig) -> bool:
    """Whether a ready node is not alive in gossip, and silent on the peer channel for half of `lost_after_s`."""
    if node.status is not NodeStatus.READY or evidence is None or evidence.silent_s is None:
        return False
    alive = evidence.view is not None and evidence.view.state is MemberState.ALIVE
    return not alive and evidence.silent_s >= config.lost_after_s / 2

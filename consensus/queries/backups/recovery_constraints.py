"""Finds the placement constraints that would keep apps from running on the node that gets their recovered data."""

from collections.abc import Collection

from msgspec import Struct

from consensus.model.affinity import make_affinity_labels, parse_affinity
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node
from consensus.model.workload import WorkloadSpec
from consensus.queries.backups.lost_data import LostData
from consensus.queries.backups.restores import list_data_users
from consensus.queries.volumes.host_path_homes import may_run_on
from consensus.queries.volumes.volume_groups import find_comounted_volumes
from consensus.store.state import State

_BUILT_IN_KEYS = frozenset({"node.id", "node.arch"})


class UnmetConstraint(Struct, frozen=True, kw_only=True):
    """A node affinity that excludes the node for recovered data.

    Attributes:
        node_id: the node that must have the data, or else the available node that is easiest to make fit.
        labels: the arguments of `node label` that make this node fit; empty if no label can.
    """

    description: str
    node_id: str
    labels: tuple[str, ...]


def list_available_nodes(state: State, stack: str) -> list[Node]:
    """Return the nodes that may get a stack's recovered data, regardless of its apps' constraints."""
    tenant = state.find_required_tenant_label(stack)
    return [node for node in state.nodes.values() if node.schedulable and node.is_dedicated_to_tenant(tenant)]


def find_unmet_constraint(state: State, lost: LostData, node_id: str = "") -> UnmetConstraint | None:
    """Return the constraint that keeps the data's users off `node_id`, or off all available nodes if that is ""."""
    volumes = () if lost.volume is None else find_comounted_volumes(state, lost.volume.name)
    users = list_data_users(state, lost.stack, {lost.name, *map(strip_namespace, volumes)})
    users, available = [spec for spec in users if spec.node_affinity], list_available_nodes(state, lost.stack)
    fitting = {node.id for node in available if all(may_run_on(state, spec, node) for spec in users)}
    candidates = [node for node in available if node_id in ("", node.id)]
    if not candidates or any(node.id in fitting for node in candidates):
        return None
    labels = {node.id: _list_label_changes(users, node) for node in candidates}
    node = min(candidates, key=lambda each: (not labels[each.id], len(labels[each.id]), each.id))
    spec = next(spec for spec in users if not may_run_on(state, spec, node))
    subject = f"node {node.id}, which must have the data, does not match" if fitting else "no available node matches"
    description = f"{subject} the constraint {spec.node_affinity!r} of {strip_namespace(spec.name)}"
    return UnmetConstraint(description=description, node_id=node.id, labels=labels[node.id])


def _list_label_changes(users: Collection[WorkloadSpec], node: Node) -> tuple[str, ...]:
    """Return the label changes after which all `users` may run on the node; empty if there are none."""
    terms = [term for spec in users for term in parse_affinity(spec.node_affinity or "")]
    labels, changes = make_affinity_labels(node), list[str]()
    for key in sorted({term.key for term in terms if not term.holds(labels)}):
        own = [term for term in terms if term.key == key]
        values = sorted({value for term in own if not term.negated for value in term.values})
        value = next((each for each in values if all(term.holds({key: each}) for term in own)), None)
        # A label from the daemon's configuration can be overridden, but not removed.
        is_removable = not values and key not in node.facts.labels
        if key in _BUILT_IN_KEYS or (value is None and not is_removable):
            return ()
        changes.append(f"{key}-" if value is None else f"{key}={value}")
    return tuple(changes)

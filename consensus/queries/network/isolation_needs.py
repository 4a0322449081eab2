"""Determines which workloads need their node's firewall rules, and which may run on nodes without them.

Only nodes in the overlay network filter packets. Every compose stack has networks, so networks alone do not keep a
workload off other nodes. Only a *guard* restricts placement. A guard is isolation that a user explicitly asked for: an
isolated tenant, a cloned stack, a recovery dry run (rehearsal), a network policy or `internal`.
"""

from consensus.log.feature_levels import GUARDED_PLACEMENT
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.job import Job
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.store import secondary_indexes
from consensus.store.state import State

UNGUARDED_LABEL = "hivemind.unguarded"
"""The node label that lets workloads run without their requested isolation on a node that has no overlay network.

Its value lists the namespaces, as in ``shop+blog``, or is ``*`` for all.
"""
_TENANT = "its tenant's isolation"
_CLONE, _REHEARSAL = "the clone's isolation", "the rehearsal's isolation"


def needs_isolation(state: State, app: str, spec: AppSpec) -> bool:
    """Return whether networks, the tenant or a network policy restrict the replicas of `app` that have `spec`."""
    isolation = state.find_network_isolation(spec)
    return isolation is not None and (isolation.is_restrictive or _is_selected(state, app, spec))


def describe_isolation_rule(state: State, owner: str, spec: AppSpec) -> str:
    """Return a description of one isolation requirement (guard) of the tasks of `owner` with `spec`, or ""."""
    if state.clones and spec.namespace in state.clones:
        return _CLONE
    if state.is_restore_rehearsal:
        return _REHEARSAL
    if state.is_namespace_isolated(spec.namespace):
        return _TENANT
    if spec.isolation is None:
        return ""
    if spec.internal:
        return "`internal`"
    return "its network policy" if _is_selected(state, owner, spec) else ""


def describe_required_isolation(state: State, owner: str, spec: AppSpec) -> str:
    """Describe one isolation requirement that restricts the placement of the tasks of `owner`.

    Return "" if there is none, or if the tasks are exempt.

    Tasks are exempt if an older version ran them without isolation.
    """
    guard = describe_isolation_rule(state, owner, spec)
    return "" if guard not in ("", _TENANT, _CLONE, _REHEARSAL) and _is_exempt_from_isolation(state, owner) else guard


def describe_isolation_bypass(state: State, spec: AppSpec) -> str:
    """Return the setting with which `spec` would escape the isolation of a clone or a dry run, or "" if none."""
    if not (state.is_restore_rehearsal or spec.namespace in state.clones):
        return ""
    if spec.network_mode == "host":
        return "network_mode host"
    written = filter(None, map(state.volumes.get, spec.sharing_by_writable_volume))
    return next((f"the writable network volume {strip_namespace(each.name)}" for each in written if each.is_remote), "")


def allows_unisolated_workloads(node: Node, namespace: str) -> bool:
    """Return whether an admin allows the workloads of `namespace` on this node even if it cannot isolate them."""
    namespaces = node.all_labels.get(UNGUARDED_LABEL, "").replace(",", "+").split("+")
    return namespace in namespaces or "*" in namespaces


def isolation_allows_node(state: State, owner: str, spec: AppSpec, node: Node) -> bool:
    """Return whether isolation requirements allow the tasks of `owner` with `spec` to be placed on the node."""
    if (node.filters_packets and not describe_isolation_bypass(state, spec)) or not describe_required_isolation(
        state, owner, spec
    ):
        return True
    return state.feature_level >= GUARDED_PLACEMENT and allows_unisolated_workloads(node, spec.namespace)


def find_unguarded(state: State) -> dict[str, float]:
    """Return the workloads that are exempt from their isolation requirements, for a state written by an older version.

    The result is stored in `Cluster.unguarded`.

    These are the apps and jobs that require isolation, but may depend on a node without the overlay network. That is
    assumed if they have a task on such a node, or have no task on any node.
    """
    bare = {node.id for node in state.nodes.values() if not node.filters_packets and node.status is not NodeStatus.LEFT}
    found = {}
    for (owner, _), spec in state.specs.items() if bare else ():
        row = state.apps.get(owner) or state.jobs.get(owner)
        if row is not None and describe_isolation_rule(state, owner, spec) not in ("", _TENANT):
            nodes = {task.node_id for task in state.list_app_tasks(owner) if task.node_id is not None}
            if not nodes or nodes & bare:
                found[owner] = row.created_at_s
    return dict(sorted(found.items()))


def _is_selected(state: State, app: str, spec: AppSpec) -> bool:
    labels = {"app": strip_namespace(app), **spec.labels}
    keys = state.find(secondary_indexes.POLICIES_BY_SELECTED_NAMESPACE, spec.namespace, None)
    policies = map(state.network_policies.__getitem__, keys)
    return any(
        policy.selector.with_default_namespace(policy.namespace).selects(labels, spec.namespace) for policy in policies
    )


def _is_exempt_from_isolation(state: State, owner: str) -> bool:
    if state.cluster is None or state.feature_level < GUARDED_PLACEMENT:
        return True
    deployment = state.deployments.get(owner)
    name = owner if deployment is None else deployment.app
    row: App | Job | None = state.apps.get(name) or state.jobs.get(name)
    return row is not None and state.cluster.unguarded.get(name) == row.created_at_s

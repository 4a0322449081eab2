"""Chooses the nodes of global apps, which run one replica on each eligible node, like a DaemonSet.

A node in maintenance or with a NoSchedule taint keeps its replica, but gets no new one. A node loses its replica if it
is draining, has a NoExecute taint, no longer matches the node affinity, or is lost and the cluster has stopped waiting
for it. A replica that is initializing its data stays until it is ready.
"""

from collections.abc import Container, Iterable

from consensus.commands import PlaceGlobalApp
from consensus.model.affinity import AffinityTerm, make_affinity_labels, parse_affinity
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import DeploymentStatus
from consensus.model.host_access import accepts_namespace_users
from consensus.model.node import Node, NodeStatus
from consensus.model.workload import has_untolerated_taint
from consensus.queries.network.isolation_needs import isolation_allows_node
from consensus.store.state import State
from hivemind.orchestrator.nodes import mass_loss


def plan_global_app_nodes(state: State, names: Iterable[str]) -> list[PlaceGlobalApp]:
    """Return commands that update the nodes of the global apps among `names`."""
    commands, paused = [], mass_loss.is_rescheduling_paused(state)
    for name in sorted(names):
        app = state.apps.get(name)
        if app is None or not app.spec.is_global:
            continue
        fitting = [] if name in state.stopped_apps else _list_eligible_nodes(state, app, paused=paused)
        if set(fitting) != set(app.places.values()):
            commands.append(PlaceGlobalApp(name, fitting))
    return commands


def _list_eligible_nodes(state: State, app: App, *, paused: bool) -> list[str]:
    spec = _get_spec_for_new_replicas(state, app)
    try:
        terms = parse_affinity(spec.node_affinity or "")
    except ValueError:
        # Place nothing: guessing at an invalid affinity could put a replica where it must not run.
        return []
    current = frozenset(app.places.values())
    awaited = current if spec.keep_lost or paused else {task.node_id for task in state.list_app_tasks(app.name)}
    fitting = {
        node.id
        for node in state.nodes.values()
        if _may_keep_replica(node, spec, terms)
        and node.is_dedicated_to_tenant(state.find_required_tenant_label(spec.namespace))
        # A new network policy stops no running replica. Only its replacement waits, and reports why.
        and (
            isolation_allows_node(state, app.name, spec, node)
            or (node.id in current and not state.is_namespace_isolated(spec.namespace))
        )
        and (not app.confined or accepts_namespace_users(node, spec.namespace))
        and (
            _may_get_new_replica(node, spec)
            or (node.id in current and (node.tasks_count_as_alive or _is_lost_but_awaited(node, awaited)))
        )
    }
    leaving = (
        task for task in state.list_app_tasks(app.name) if task.bound_to in current and task.bound_to not in fitting
    )
    # Exclude replicas that a deploy or a restart has outdated, because a user asked for those to stop.
    staying = {
        task.bound_to for task in leaving if state.is_task_initializing_data(task) and not state.is_outdated(task)
    }
    return sorted(fitting | staying)


def would_run_on_new_node(state: State, app: App, node: Node) -> bool:
    """Return whether a new node would get a replica of the global `app`."""
    spec = _get_spec_for_new_replicas(state, app)
    try:
        terms = parse_affinity(spec.node_affinity or "")
    except ValueError:
        return False
    return (
        app.name not in state.stopped_apps
        and _may_keep_replica(node, spec, terms)
        and _may_get_new_replica(node, spec)
        and node.is_dedicated_to_tenant(state.find_required_tenant_label(spec.namespace))
    )


def _get_spec_for_new_replicas(state: State, app: App) -> AppSpec:
    """Return the spec that new replicas will get: the running deployment's, or else the app's own."""
    deployment = state.find_active_deployment(app)
    if deployment is None or deployment.status is DeploymentStatus.ROLLING_BACK:
        return app.spec
    return state.specs[app.name, deployment.new_revision]


def _may_keep_replica(node: Node, spec: AppSpec, terms: Iterable[AffinityTerm]) -> bool:
    if node.draining or has_untolerated_taint(node.taints, spec.tolerations, ("NoExecute",)):
        return False
    labels = make_affinity_labels(node)
    return all(term.holds(labels) for term in terms)


def _may_get_new_replica(node: Node, spec: AppSpec) -> bool:
    return node.schedulable and not has_untolerated_taint(node.taints, spec.tolerations, ("NoSchedule",))


def _is_lost_but_awaited(node: Node, awaited: Container[str | None]) -> bool:
    return node.id in awaited and node.status is NodeStatus.LOST

"""Warnings about network restrictions ("guards") that nodes without the overlay network cannot enforce."""

from collections.abc import Iterable, Iterator

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus, format_node_ids
from consensus.model.workload import WorkloadSpec
from consensus.queries.network.isolation_needs import UNGUARDED_LABEL, describe_isolation_rule, isolation_allows_node
from consensus.store.state import State


def warn_of_unenforceable_restrictions(state: State, specs: Iterable[WorkloadSpec]) -> Iterator[str]:
    """Warn about specs that may run without their network restrictions, or that cannot run because of them."""
    nodes = [node for node in state.nodes.values() if node.status is not NodeStatus.LEFT]
    bare = [node for node in nodes if not node.filters_packets]
    for written in specs if bare else ():
        spec = written.task_spec if isinstance(written, JobSpec) else written
        if not isinstance(spec, AppSpec) or not (guard := describe_isolation_rule(state, spec.name, spec)):
            continue
        if allowed := [node.id for node in bare if isolation_allows_node(state, spec.name, spec, node)]:
            yield (
                f"{strip_namespace(spec.name)} may run on {format_node_ids(allowed)}, where no overlay enforces {guard}"
            )
        elif len(bare) == len(nodes):
            yield (
                f"{strip_namespace(spec.name)} will not start: {guard} needs the overlay, which no node"
                " has. To run it unguarded,"
                f" an admin adds {spec.namespace} to the label {UNGUARDED_LABEL} of"
                f" {format_node_ids(n.id for n in bare)}"
            )


def warn_of_unrestricted_replicas(state: State, app: App) -> list[str]:
    """Warn if replicas of the app run on nodes that do not enforce its network restrictions."""
    bare = {node.id for node in state.nodes.values() if not node.filters_packets}
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted and task.node_id in bare] if bare else []
    if not tasks or not (guard := describe_isolation_rule(state, app.name, app.spec)):
        return []
    return [
        f"{guard} is not enforced on {format_node_ids(str(task.node_id) for task in tasks)}: the overlay is off there"
    ]

"""Detects compose services that must not run twice during an update: one replica, listening on no port.

Such a service is a scheduler or a worker. Overlapping replicas would do its work twice, and it has no clients that
would notice a gap. Many servers declare no port in a compose file, so the decision is based on the sockets that the
node observes.
"""

from consensus.log.feature_levels import PATIENT_ROLLOUTS
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.task import Task
from consensus.model.update_strategy import RollingUpdate, Strategy
from consensus.queries.volumes.single_writer_rule import list_single_writer_volumes
from consensus.store.state import State


def needs_listener_check(state: State, task: Task) -> bool:
    """Return whether the task's node must check for listening sockets and report `TaskStatus.listens`."""
    return (
        state.feature_level >= PATIENT_ROLLOUTS
        and not task.run
        and _may_have_no_listener(state.resolve_task_spec(task))
    )


def must_stop_before_replacement(state: State, app: App, spec: AppSpec, strategy: Strategy | None) -> bool:
    """Return whether the app's replica must stop before a replica of `spec` starts.

    This is false if the spec or the strategy asks for overlap, or if the node could not inspect the replica's sockets.
    """
    if state.feature_level < PATIENT_ROLLOUTS or not _may_have_no_listener(spec) or spec.is_global:
        return False
    if app.spec.max_replicas != 1 or spec.max_replicas > 1 or (spec.min_available and spec.min_available_count):
        return False
    if strategy is not None and not (isinstance(strategy, RollingUpdate) and not strategy.requires_start_before_stop):
        return False
    if _hands_over_volume(state, app, spec):
        return False
    seen = {task.status.listens for task in state.list_app_tasks(app.name) if not task.status.final}
    return False in seen and True not in seen


def _hands_over_volume(state: State, app: App, spec: AppSpec) -> bool:
    """Return whether the replica is the only writer of a volume that its successor takes over.

    Such a replica never overlaps with its successor anyway, and keeps running until the successor's image is pulled.
    """
    volumes = list_single_writer_volumes(state, app, spec)
    return any(each.type != "hostpath" and each.name in app.spec.sharing_by_writable_volume for each in volumes)


def _may_have_no_listener(spec: AppSpec) -> bool:
    return STACK_LABEL in spec.labels and not spec.routes and not any(spec.published_container_ports.values())

"""Rolling replacement of outdated replicas: those of restarted apps, on draining nodes, or of old revisions.

A replacement gets the old replica's slot (replica number). By default the replacement starts first, and the old replica
stops once the new one is serving. If no node has capacity for the replacement, the old replica stops first, provided
that the rollout limits allow an unavailable replica. Otherwise the old replica stays, and the pending replacement
reports why.

A replacement that must be the only writer of a volume starts after the old replica has ended. The old replica then
stops only once the replacement is ready to start, so nothing stops if the image or a node is missing. No deployment or
rollback stops a serving replica while no node would accept its replacement.
"""

from collections.abc import Iterable
from itertools import chain

from msgspec import Struct, field
from msgspec.structs import replace

from consensus.commands import CreateTasks, RemoveTasks
from consensus.model.app import App
from consensus.model.deployment import DeploymentStatus
from consensus.model.task import Task
from consensus.model.task_wait_reasons import AwaitsApps, AwaitsWriter
from consensus.queries.apps.dependencies import list_unmet_dependencies, replaces_lost_with_old_revision
from consensus.queries.apps.lost_replicas import is_stuck_on_unusable_node
from consensus.queries.nodes.drain import awaits_migration, is_held, waits_for_volume_handover
from consensus.queries.operations.operation_conflicts import find_restart_conflict, find_rollback_conflict
from consensus.queries.volumes.pool_moves import rollout_awaits_move
from consensus.queries.volumes.single_writer_rule import blocks_other_app, waits_only_for_task_to_stop
from consensus.store.state import State
from hivemind.orchestrator.apps.desired_replica_sets import (
    ReplicaSet,
    is_task_running,
    is_up_to_date,
    list_replica_sets,
)
from hivemind.orchestrator.apps.replacement_feasibility import map_irreplaceable_tasks
from hivemind.orchestrator.apps.rollout_limits import RolloutLimits, compute_rollout_limits
from hivemind.orchestrator.batches import batched
from runtime.supervision.error_boundary import collect_skipping_failures


def plan(state: State, apps: Iterable[str]) -> list[CreateTasks | RemoveTasks]:
    """Return the commands for the next replacement step of each of `apps`."""
    commands: list[CreateTasks | RemoveTasks] = []
    for name in sorted(apps):
        app = state.apps.get(name)
        if app is not None and not _awaits_other_operation(state, app):
            limits = compute_rollout_limits(state, app, state.find_active_deployment(app))
            if limits.unavailable and _rollout_awaits_dependencies(state, app):
                # Old replicas would stop although the new ones cannot start yet, and perhaps never will.
                limits = replace(limits, unavailable=0)
            for replica_set in list_replica_sets(state, app):
                # Let `replicas` remove surplus tasks first, because replacements could change which slots are surplus.
                if replica_set.surplus:
                    continue
                commands += _plan_replica_set(state, app, replica_set, limits)
    return commands


def _awaits_other_operation(state: State, app: App) -> bool:
    if rollout_awaits_move(state, app):
        return True
    return (find_rollback_conflict(state, app) or find_restart_conflict(state, app)) is not None


def list_apps_with_waiting_restart(state: State, apps: Iterable[str]) -> list[str]:
    """List the apps whose restart waits for another operation.

    They must be planned again in each round, because the end of that operation does not mark them as changed.
    """

    def select(name: str) -> list[str]:
        return [name] if name in state.apps and find_restart_conflict(state, state.apps[name]) else []

    return collect_skipping_failures("app", apps, select)


def list_rollouts_awaiting_others(state: State) -> list[str]:
    """List the apps whose deployment can be unblocked by a change to another app, a node or a volume move."""

    def select(name: str) -> list[str]:
        deployment = state.find_active_deployment(state.apps[name])
        if deployment is None:
            return []
        old, new = state.apps[name].spec, state.specs[name, deployment.new_revision]
        may_await_move = state.volume_policies and (old.all_volume_mounts or new.all_volume_mounts)
        changes_volumes = old.sharing_by_writable_volume.keys() != new.sharing_by_writable_volume.keys()
        may_await_node = compute_rollout_limits(state, state.apps[name], deployment).unavailable > 0
        may_await_turn = deployment.status is DeploymentStatus.ROLLING_BACK
        return [name] if may_await_move or may_await_turn or new.depends_on or changes_volumes or may_await_node else []

    return collect_skipping_failures("app", state.changing_apps, select)


def _rollout_awaits_dependencies(state: State, app: App) -> bool:
    """Return whether the app has serving replicas while its deployment waits for its dependencies."""
    deployment = state.find_active_deployment(app)
    if deployment is None or deployment.status is not DeploymentStatus.IN_PROGRESS:
        return False
    awaited = list_unmet_dependencies(state, app.name, deployment.new_revision)
    return bool(awaited) and any(map(state.serves, state.list_app_tasks(app.name)))


class ReplacementProgress(Struct):
    """The progress of replacing one replica set's outdated (old) tasks with new ones.

    Attributes:
        finished: old tasks that are no longer needed.
        blocked: old tasks, grouped by slot, whose replacement finds no node.
        awaited: old tasks, grouped by slot, whose replacement is waiting only for them to end.
        candidates: old tasks that may be replaced next.
        under_way: the number of slots whose replacement is not serving yet.
        unsettled: whether a replica that has already been replaced is not serving.
    """

    finished: list[Task] = field(default_factory=list)
    blocked: list[list[Task]] = field(default_factory=list)
    awaited: list[list[Task]] = field(default_factory=list)
    candidates: list[Task] = field(default_factory=list)
    under_way: int = 0
    unsettled: bool = False


def _plan_replica_set(
    state: State, app: App, replica_set: ReplicaSet, limits: RolloutLimits
) -> list[CreateTasks | RemoveTasks]:
    available = sum(any(map(state.serves, tasks)) for tasks in replica_set.slots.values())
    # A drain may stop replicas whose successors find no node, as far as `min_available` allows.
    turnover = _classify_outdated_tasks(state, app, replica_set, limits, spare=available - app.spec.min_available_count)
    turnover.candidates = [
        task
        for task in turnover.candidates
        if not (is_held(state, app, task, available) or waits_for_volume_handover(state, app, task))
        and not awaits_migration(state, app, task)
    ]
    # If a replacement can start only after the old task ends, one replica must be unavailable for a while.
    to_end = max(0, max(1, limits.unavailable) + available - replica_set.replicas)
    ending = [old for old in turnover.awaited if not any(is_held(state, app, task, available) for task in old)][:to_end]
    to_stop = max(0, limits.unavailable + available - replica_set.replicas - len(ending))
    giving = [] if limits.stop_first else turnover.blocked[:to_stop]
    stopped, started = _choose_stops_and_starts(state, app, turnover, limits, to_stop - len(giving))
    gone = [*turnover.finished, *chain.from_iterable(ending), *chain.from_iterable(giving), *stopped]
    if gone and replaces_lost_with_old_revision(state, app, app.revision):
        # The new revision cannot start, so give the old revision's replacements for lost replicas time to start.
        gone = [
            task
            for task in gone
            if task.revision != app.revision or task.status.final or is_stuck_on_unusable_node(state, task)
        ]
    kept = map_irreplaceable_tasks(state, app, replica_set, gone)
    removed = [task.id for task in gone if task.id not in kept]
    commands: list[CreateTasks | RemoveTasks] = [RemoveTasks(batch) for batch in batched(removed)]
    for task in started:
        revision = replica_set.revisions[task.slot]
        commands.append(CreateTasks(app.name, [task.slot], 0 if revision == app.revision else revision))
    return commands


def _classify_outdated_tasks(
    state: State, app: App, replica_set: ReplicaSet, limits: RolloutLimits, spare: int
) -> ReplacementProgress:
    """Classify the old tasks. `spare` is how many may stop even though their replacements find no node."""
    turnover = ReplacementProgress()
    for slot, tasks in replica_set.slots.items():
        revision = replica_set.revisions[slot]
        new = [task for task in tasks if is_up_to_date(state, task, revision)]
        old = [task for task in tasks if not is_up_to_date(state, task, revision)]
        lacks_place = any(task.is_unschedulable for task in new)
        if not old:
            turnover.unsettled |= any(task.node_id is not None and not state.serves(task) for task in new)
        elif _has_working_replacement(state, new, limits) or not any(
            _is_serving_or_may_become_ready(state, task) for task in old
        ):
            # An old task that is not running receives no requests, and the new one may need its resources.
            turnover.finished += old
        elif lacks_place and _may_stop_before_replacement(state, app, old, revision):
            turnover.finished += old
        elif lacks_place and (limits.give_way or (spare > 0 and all(task.revision == revision for task in old))):
            turnover.finished += old
            spare -= 1
        elif any(
            waits_only_for_task_to_stop(task, other) or _may_be_deadlocked_on_volume(state, task, other)
            for task in new
            for other in old
        ):
            turnover.under_way += 1
            if any(map(state.serves, old)):
                turnover.awaited.append(old)
            else:
                turnover.finished += old
        elif new:
            turnover.under_way += 1
            if lacks_place:
                turnover.blocked.append(old)
            if limits.stop_first:
                turnover.candidates += old
        else:
            turnover.candidates += old
    return turnover


def _may_be_deadlocked_on_volume(state: State, new: Task, old: Task) -> bool:
    """Return whether `new` may be deadlocked: it waits for other apps, which wait for a volume that `old` holds.

    This happens if two apps swap their volumes, or if an app gives one to its new dependency.
    """
    if not isinstance(new.wait, AwaitsApps | AwaitsWriter):
        return False
    gives_up = (
        state.resolve_task_spec(old).sharing_by_writable_volume.keys()
        - state.resolve_task_spec(new).sharing_by_writable_volume.keys()
    )
    return bool(gives_up) and blocks_other_app(state, old)


def _is_serving_or_may_become_ready(state: State, task: Task) -> bool:
    """Return whether the task is serving or may become ready. On an evacuated node, only serving tasks count."""
    node = state.nodes.get(task.node_id or "")
    return state.serves(task) if node is not None and node.evacuated else is_task_running(task)


def _may_stop_before_replacement(state: State, app: App, old: list[Task], revision: int) -> bool:
    """Return whether a slot's old tasks may stop before their replacement has a node.

    During a deployment, they may stop if none of them is serving, since the new revision may repair the app. A
    deployment can also complete without capacity for all replicas. After that, leftover tasks of another revision may
    stop.
    """
    if app.rollout:
        return not any(state.serves(task) for task in old)
    return any(task.revision != revision for task in old)


def _has_working_replacement(state: State, new: list[Task], limits: RolloutLimits) -> bool:
    return any(state.serves(task) or (limits.accept_failing and task.failing) for task in new)


def _choose_stops_and_starts(
    state: State, app: App, turnover: ReplacementProgress, limits: RolloutLimits, to_stop: int
) -> tuple[list[Task], list[Task]]:
    """Return the old tasks to stop, and the old tasks that get a replacement now. At most `to_stop` serving tasks stop.

    A restart continues only while the replicas that it has replaced are serving, so that a bad start does not affect
    all of them. Drains do not change the app, and deployments have their own checks, so both always continue.
    """
    held = turnover.unsettled and not app.rollout
    allowed = [task for task in turnover.candidates if not held or task.generation == app.generation]
    allowed.sort(key=lambda task: (state.serves(task), task.slot, task.id))
    to_start = max(0, limits.surge - turnover.under_way)
    if limits.stop_first:
        # Tasks that do not serve may stop without regard to the limits.
        idle = [task for task in allowed if not state.serves(task)]
        rest = allowed[len(idle) :]
        return [*idle, *rest[:to_stop]], rest[to_stop : to_stop + to_start]
    started, rest = allowed[:to_start], allowed[to_start:]
    return rest[:to_stop], started

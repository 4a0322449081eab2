"""Computes an app's desired replicas: which slots (replica numbers) it should have, and each slot's revision.

Without a deployment, an app has one set of replicas, all of its current revision. A deployment divides the slots among
revisions, and a blue-green deployment has a second, complete set beside the first. The revisions of slots are not
stored but computed from the existing tasks, with the same result on every leader.
"""

from collections.abc import Sequence

from msgspec import Struct

from consensus.apply.replica_slots import choose_free_slots, choose_tasks_to_remove, desired_tasks_by_slot
from consensus.model.app import App
from consensus.model.deployment import RevisionReplicaCount, compute_replicas_per_revision
from consensus.model.task import Task, TaskState
from consensus.queries.backups.restores import is_held
from consensus.queries.deploys.stack_state import is_migration_blocked_by_rollback
from consensus.store.anonymous_volumes import list_slots_with_data
from consensus.store.state import State


class ReplicaSet(Struct, frozen=True, kw_only=True):
    """A set of replicas that an app should have.

    Attributes:
        replicas: the desired number.
        slots: the existing tasks by slot, excluding `surplus` and tasks that are stopping.
        revisions: the desired revision of each slot, including empty slots.
        surplus: the tasks of slots beyond the desired number.
    """

    replicas: int
    slots: dict[int, list[Task]]
    revisions: dict[int, int]
    surplus: list[Task]

    @property
    def empty_slots_by_revision(self) -> dict[int, list[int]]:
        """The empty slots, grouped by their desired revision."""
        missing: dict[int, list[int]] = {}
        for slot, revision in sorted(self.revisions.items()):
            if slot not in self.slots:
                missing.setdefault(revision, []).append(slot)
        return missing


def list_replica_sets(state: State, app: App) -> list[ReplicaSet]:
    """Return the app's main replica set, and the standby set of a blue-green deployment.

    Apps of a suspended tenant, and apps that a restore keeps stopped, get no replicas.
    """
    tasks: Sequence[Task] = state.list_app_tasks(app.name)
    if state.is_namespace_suspended(app.spec.namespace) or is_held(state, app.spec):
        return [ReplicaSet(replicas=0, slots={}, revisions={}, surplus=[task for task in tasks if task.wanted])]
    if is_migration_blocked_by_rollback(state, app):
        pending = [task for task in tasks if task.wanted and task.node_id is None and not task.has_completed]
        return [ReplicaSet(replicas=0, slots={}, revisions={}, surplus=pending)]
    if app.name not in state.changing_apps:
        return [
            _make_replica_set(
                state, app, [RevisionReplicaCount(app.revision, app.spec.replicas)], desired_tasks_by_slot(tasks)
            )
        ]
    standby = app.standby
    beside: list[ReplicaSet] = []
    if standby is not None:
        idle = [task for task in tasks if task.revision == standby.revision]
        tasks = [task for task in tasks if task.revision != standby.revision]
        beside = [
            _make_replica_set(
                state, app, [RevisionReplicaCount(standby.revision, standby.replicas)], desired_tasks_by_slot(idle)
            )
        ]
    return [
        _make_replica_set(
            state,
            app,
            compute_replicas_per_revision(app, state.find_active_deployment(app)),
            desired_tasks_by_slot(tasks),
        ),
        *beside,
    ]


def _make_replica_set(
    state: State, app: App, wanted: list[RevisionReplicaCount], slots: dict[int, list[Task]]
) -> ReplicaSet:
    replicas = sum(share.replicas for share in wanted)
    if app.spec.is_global:
        places = app.places if replicas else {}
        excess = [task for slot, tasks in slots.items() if slot not in places for task in tasks]
        missing = [slot for slot in places if slot not in slots]
    else:
        excess = choose_tasks_to_remove(state, slots, replicas) if len(slots) > replicas else []
        lacking = replicas - len(slots)
        missing = choose_free_slots(slots, lacking, list_slots_with_data(state, app.name)) if lacking > 0 else []
    dropped = {task.slot for task in excess}
    kept = {slot: tasks for slot, tasks in slots.items() if slot not in dropped}
    if len(wanted) == 1:
        revisions = dict.fromkeys((*kept, *missing), wanted[0].revision)
    else:
        revisions = _assign_revisions_to_slots(state, wanted, kept, missing)
    return ReplicaSet(replicas=replicas, slots=kept, revisions=revisions, surplus=excess)


def _assign_revisions_to_slots(
    state: State, wanted: list[RevisionReplicaCount], slots: dict[int, list[Task]], missing: list[int]
) -> dict[int, int]:
    """Choose a revision for each slot.

    `wanted` says how many slots each revision should have. Slots that already run a revision keep it, up to that
    number, starting with the newest revision. A revision that needs more slots takes empty slots first, then slots
    whose tasks are not serving, and then any others.
    """
    revisions: dict[int, int] = {}
    left = {share.revision: share.replicas for share in wanted}
    for revision in left:
        own = [slot for slot in slots if slot not in revisions and _has_revision(slots[slot], revision)]
        own.sort(key=lambda slot: (not _is_revision_serving(state, slots[slot], revision), slot))
        for slot in own[: left[revision]]:
            revisions[slot] = revision
        left[revision] -= min(left[revision], len(own))
    rest = [slot for slot in slots if slot not in revisions]
    rest.sort(key=lambda slot: (any(map(state.serves, slots[slot])), slot))
    open_slots = [*missing, *rest]
    for revision, count in left.items():
        for slot in open_slots[:count]:
            revisions[slot] = revision
        open_slots = open_slots[count:]
    return revisions


def _has_revision(tasks: list[Task], revision: int) -> bool:
    return any(task.revision == revision for task in tasks)


def _is_revision_serving(state: State, tasks: list[Task], revision: int) -> bool:
    return any(task.revision == revision and state.serves(task) for task in tasks)


def is_up_to_date(state: State, task: Task, revision: int) -> bool:
    """Return whether `task` is up to date, given that its slot should run `revision`."""
    return task.revision == revision and not state.is_outdated(task)


def is_task_running(task: Task) -> bool:
    return task.status.state is TaskState.RUNNING

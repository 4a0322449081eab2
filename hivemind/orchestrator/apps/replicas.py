"""Creates missing replicas and removes surplus ones.

Each slot (replica number) has one replica, or two while one replaces the other.
"""

from collections.abc import Iterable

from consensus.apply.replica_slots import rank_task_usefulness
from consensus.commands import CreateTasks, RemoveTasks
from consensus.model.app import App
from consensus.model.task import Task
from consensus.queries.apps.lost_replicas import is_on_lost_node
from consensus.store.state import State
from hivemind.orchestrator.apps.desired_replica_sets import is_up_to_date, list_replica_sets
from hivemind.orchestrator.apps.replacement_feasibility import explain_stop_all_blocker
from hivemind.orchestrator.apps.rollout_limits import compute_rollout_limits
from hivemind.orchestrator.batches import batched


def plan(state: State, apps: Iterable[str]) -> list[CreateTasks | RemoveTasks]:
    """Return the commands that bring each app to its desired replica count.

    For a deleted app, remove its remaining tasks.
    """
    commands: list[CreateTasks | RemoveTasks] = []
    for name in sorted(apps):
        app = state.apps.get(name)
        if app is None:
            commands += (RemoveTasks(batch) for batch in batched(_list_orphaned_tasks(state, name)))
            continue
        if explain_stop_all_blocker(state, app):
            continue
        waiting = _find_slots_still_stopping(state, app)
        for replica_set in list_replica_sets(state, app):
            surplus = list(replica_set.surplus)
            for slot, tasks in replica_set.slots.items():
                if len(tasks) > 1:
                    surplus += _find_redundant_tasks(state, tasks, replica_set.revisions[slot])
            commands += (RemoveTasks(batch) for batch in batched([task.id for task in surplus]))
            for revision, slots in replica_set.empty_slots_by_revision.items():
                # 0 is the app's own revision.
                own = 0 if revision == app.revision else revision
                free = [slot for slot in slots if slot not in waiting]
                commands += (CreateTasks(name, batch, own) for batch in batched(free))
    return commands


def list_stop_all_rollout_apps(state: State) -> list[str]:
    """List the apps whose rollout stops all replicas first.

    A node change can unblock such a rollout, so they must be planned again.
    """
    deployments = (state.find_active_deployment(state.apps[name]) for name in state.changing_apps)
    return [each.app for each in deployments if each is not None and each.is_stopping_all]


def _list_orphaned_tasks(state: State, name: str) -> list[str]:
    """Return the remaining replicas of a deleted app, which were too many for the delete command to remove."""
    if name in state.apps or name in state.jobs or name in state.run_ids_by_owner:
        return []
    return [task.id for task in state.list_app_tasks(name) if task.wanted and not task.run]


def _find_slots_still_stopping(state: State, app: App) -> frozenset[int]:
    """Return the slots whose old replica is still stopping, and must be gone before the next one starts."""
    if not app.spec.keep_lost and not compute_rollout_limits(state, app, state.find_active_deployment(app)).stop_first:
        return frozenset()
    return frozenset(task.slot for task in state.list_app_tasks(app.name) if not task.wanted)


def _find_redundant_tasks(state: State, tasks: list[Task], revision: int) -> list[Task]:
    """Return a slot's redundant tasks: all but the best up-to-date one and the best outdated one.

    Tasks on lost nodes are left to `rescheduling`.
    """
    duplicates, tasks = [], [task for task in tasks if not is_on_lost_node(state, task)]
    for fitting in (True, False):
        alike = [task for task in tasks if is_up_to_date(state, task, revision) is fitting]
        if alike:
            alike.remove(max(alike, key=lambda task: rank_task_usefulness(state, task)))
        duplicates += alike
    return duplicates

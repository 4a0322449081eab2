"""Classifies an app as serving, briefly interrupted or down, and finds the apps that this affects.

Only dependencies within a namespace count, so that no user can delay the requests to another user's app, or delay
stopping it.
"""

import enum
from collections.abc import Callable, Iterable

from consensus.model.app import App
from consensus.model.task import Health, Task
from consensus.model.task_wait_reasons import AwaitsApps
from consensus.queries.apps.dependencies import is_app_stopped
from consensus.queries.apps.lost_replicas import is_on_lost_node, omit_superseded_replicas
from consensus.queries.volumes.volume_groups import has_lost_writer, list_task_groups, predict_failover_problem
from consensus.store import secondary_indexes
from consensus.store.state import State


class Availability(enum.Enum):
    SERVING = enum.auto()
    INTERRUPTED = enum.auto()
    """An update, a restart, a move or a failover is in progress."""
    DOWN = enum.auto()
    """The app is stopped or broken, or is starting for the first time."""


def assess_availability(state: State, app: App) -> Availability:
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted]
    if any(state.takes_traffic(task) and not _is_failing_over(state, task) for task in tasks):
        return Availability.SERVING
    if is_stopped_or_suspended(state, app):
        return Availability.DOWN
    # Without any task, the leader is about to create the successor.
    if not tasks or any(_is_expected_to_serve(state, app, task) for task in omit_superseded_replicas(state, tasks)):
        return Availability.INTERRUPTED
    return Availability.DOWN


def is_stopped_or_suspended(state: State, app: App) -> bool:
    return is_app_stopped(state, app) or state.is_namespace_suspended(app.spec.namespace)


def list_runtime_dependencies(state: State, app: App) -> list[App]:
    """Return the services that the app needs while it runs, directly or transitively."""
    return _collect_reachable_apps(state, app, _list_direct_dependencies)


def list_runtime_dependents(state: State, app: App) -> list[App]:
    """Return the apps that need this app while they run, directly or transitively."""

    def list_direct(needed: App) -> Iterable[str]:
        names = state.get_indexed_keys(secondary_indexes.APPS_BY_DEPENDENCY, needed.name)
        return (name for name in names if needed.name in _list_direct_dependencies(state.apps[name]))

    return _collect_reachable_apps(state, app, list_direct)


def _list_direct_dependencies(app: App) -> list[str]:
    return [each.app for each in app.spec.depends_on if each.condition != "completed"]


def _collect_reachable_apps(state: State, start: App, list_next: Callable[[App], Iterable[str]]) -> list[App]:
    found, seen = [start], {start.name}
    for app in found:
        for other in map(state.apps.get, list_next(app)):
            if other is not None and other.name not in seen and other.spec.namespace == start.spec.namespace:
                seen.add(other.name)
                found.append(other)
    return found[1:]


def _is_failing_over(state: State, task: Task) -> bool:
    """Return whether the task's volumes are failing over. A writer without a lease may still appear healthy."""
    groups = list_task_groups(state, task)
    return any(each.failover is not None and not each.failover.problem and each.fence == "armed" for each in groups)


def _is_expected_to_serve(state: State, app: App, task: Task) -> bool:
    """Return whether the task, or its successor, will serve without a user's intervention."""
    groups = list_task_groups(state, task)
    if lost := [group for group in groups if group.failover is not None or has_lost_writer(state, group)]:
        return not any(predict_failover_problem(state, group) for group in lost)
    if is_on_lost_node(state, task):
        return task.serving
    if task.is_restarting_cleanly:
        return True
    is_first = task.created_at_s == app.created_at_s and task.first_served_at_s is None
    is_withdrawn = task.health is Health.UNREADY and task.first_served_at_s is not None
    if task.failing or is_first or is_withdrawn:
        return False
    if isinstance(task.wait, AwaitsApps):
        return all(_may_come_up(state, each.name) for each in task.wait.apps)
    # A task stays marked unschedulable for a moment after the cause, its predecessor or the lost writer, is gone.
    return not task.is_unschedulable or bool(app.rollout or groups)


def _may_come_up(state: State, name: str) -> bool:
    app = state.apps.get(name)
    if app is None or is_stopped_or_suspended(state, app):
        return False
    tasks = [task for task in state.list_app_tasks(name) if task.wanted]
    return not tasks or any(task.serving or task.has_completed or not task.failing for task in tasks)

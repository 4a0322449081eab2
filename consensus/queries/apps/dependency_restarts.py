"""Restarts of dependent apps: `restart` in `depends_on` restarts an app after its dependency changes.

Such an app is said to "follow" the dependency. Both updates and manual restarts of the dependency count.
"""

from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.task import TaskState
from consensus.store import secondary_indexes
from consensus.store.state import State


def list_restart_dependencies(spec: AppSpec) -> list[str]:
    """Return the dependencies of `spec` that have `restart` set."""
    return [dependency.app for dependency in spec.depends_on if dependency.restart]


def has_restart_dependents(state: State, name: str) -> bool:
    """Return whether any app must restart when the app `name` is updated or restarted."""
    dependents = state.get_indexed_keys(secondary_indexes.APPS_BY_DEPENDENCY, name)
    return any(name in list_restart_dependencies(state.apps[each].spec) for each in dependents)


def record_dependency_versions(state: State, app: App, spec: AppSpec | None = None, *, starts: bool = True) -> App:
    """Return `app` with the current version recorded for each dependency whose updates restart the app.

    A dependency that is still changing keeps its earlier recorded version, so that the replicas restart once it is
    done.

    Args:
        spec: the app's next spec.
        starts: whether all the app's replicas are being started again now.
    """
    names = list_restart_dependencies(spec or app.spec)
    if not (names or app.followed):
        return app
    return replace(
        app,
        followed={
            name: _compute_restart_token(state, name)
            if name not in app.followed or (starts and _has_finished_updating(state, name))
            else app.followed[name]
            for name in names
        },
    )


def has_pending_dependency_restart(state: State, app: App) -> bool:
    """Return whether `app` has a pending restart because a dependency with `restart` set was updated or restarted."""
    return any(
        app.followed.get(name) != _compute_restart_token(state, name) for name in list_restart_dependencies(app.spec)
    )


def is_dependency_restart_due(state: State, app: App) -> bool:
    """Return whether `app` must restart now, because a dependency with `restart` set has changed and is up again."""
    changed = [
        name
        for name in list_restart_dependencies(app.spec)
        if app.followed.get(name) != _compute_restart_token(state, name)
    ]
    return bool(changed) and not app.rollout and all(_has_finished_updating(state, name) for name in changed)


def _compute_restart_token(state: State, name: str) -> str:
    """Return a version string that changes with each update that replaces replicas, and each restart by a user.

    Other restarts do not change it.
    """
    app = state.apps.get(name)
    return "" if app is None else f"{app.revision}.{app.generation}"


def _has_finished_updating(state: State, name: str) -> bool:
    """Return whether all of an app's replicas are at its current version, and enough of them are up."""
    app = state.apps.get(name)
    if app is None or app.rollout:
        return False
    tasks = [task for task in state.list_app_tasks(name) if task.wanted and not state.is_on_standby(task)]
    if any(task.revision != app.revision or task.generation < app.generation for task in tasks):
        return False
    up = sum(state.serves(task) or task.status.state is TaskState.COMPLETED for task in tasks)
    return up >= app.spec.min_available_count

"""Apps that restart after an app that they depend on was updated or restarted (`restart` in `depends_on`). Pure."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.task import TaskState
from consensus.store import lookups
from consensus.store.state import State


def list_followed(spec: AppSpec) -> list[str]:
    """Return the apps after which the replicas of `spec` restart."""
    return [dependency.app for dependency in spec.depends_on if dependency.restart]


def has_followers(state: State, name: str) -> bool:
    """Return whether any app restarts after the app `name`."""
    dependents = state.get_members(lookups.APPS_BY_DEPENDENCY, name)
    return any(name in list_followed(state.apps[each].spec) for each in dependents)


def record_followed(state: State, app: App, spec: AppSpec | None = None, *, starts: bool = True) -> App:
    """Return `app` with the versions of the apps that it follows.

    An app that is still changing keeps its earlier version, so that the replicas restart when it is done.

    Args:
        spec: the app's next spec.
        starts: whether all replicas start again now.
    """
    names = list_followed(spec or app.spec)
    if not (names or app.followed):
        return app
    return replace(
        app,
        followed={
            name: _compute_version(state, name)
            if name not in app.followed or (starts and _is_done(state, name))
            else app.followed[name]
            for name in names
        },
    )


def awaits_restart(state: State, app: App) -> bool:
    """Return whether `app` will restart, because an app that it follows was updated or restarted."""
    return any(app.followed.get(name) != _compute_version(state, name) for name in list_followed(app.spec))


def must_restart(state: State, app: App) -> bool:
    """Return whether an app that `app` follows was updated or restarted, and is up again."""
    changed = [name for name in list_followed(app.spec) if app.followed.get(name) != _compute_version(state, name)]
    return bool(changed) and not app.rollout and all(_is_done(state, name) for name in changed)


def _compute_version(state: State, name: str) -> str:
    """Return a value that differs after each update that replaces replicas, and after each restart by a user.

    Other restarts do not count.
    """
    app = state.apps.get(name)
    return "" if app is None else f"{app.revision}.{app.generation}"


def _is_done(state: State, name: str) -> bool:
    """Return whether all replicas of an app are of its present version, and enough of them are up."""
    app = state.apps.get(name)
    if app is None or app.rollout:
        return False
    tasks = [task for task in state.list_app_tasks(name) if task.wanted and not state.is_on_standby(task)]
    if any(task.revision != app.revision or task.generation < app.generation for task in tasks):
        return False
    up = sum(state.serves(task) or task.status.state is TaskState.COMPLETED for task in tasks)
    return up >= app.spec.least_available

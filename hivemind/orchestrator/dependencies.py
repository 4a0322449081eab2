"""Start order of apps: the first replicas of an app get a node when the apps that it depends on are up.

Only the start waits. Once a replica of a revision serves, other replicas of that revision get a node even if a
dependency has failed since.
"""

from __future__ import annotations

from consensus.model.dependency import Dependency
from consensus.model.task import Task, TaskState
from consensus.model.wait import AwaitedApp, AwaitsApps
from consensus.store.state import State


def waiting(state: State) -> dict[tuple[str, int], AwaitsApps]:
    """What the replicas without a node wait for, by app and revision. Other replicas may be placed."""
    revisions = {(task.app, task.revision) for task in map(state.tasks.__getitem__, state.unplaced_task_ids)}
    waits: dict[tuple[str, int], AwaitsApps] = {}
    for name, revision in revisions:
        app = state.apps.get(name)
        # Changes that do not replace the replicas, such as of `depends_on`, make no new revision.
        spec = app.spec if app is not None and app.revision == revision else state.specs.get((name, revision))
        if spec is None or not spec.depends_on or _begun(state, name, revision):
            continue
        awaited = [wait for dependency in spec.depends_on if (wait := _awaited(state, dependency)) is not None]
        if awaited:
            waits[name, revision] = AwaitsApps(tuple(awaited))
    return waits


def _begun(state: State, name: str, revision: int) -> bool:
    return any(task.revision == revision and state.serves(task) for task in state.list_app_tasks(name))


def _awaited(state: State, dependency: Dependency) -> AwaitedApp | None:
    """The dependency and its progress; None if it is up."""
    app = state.apps.get(dependency.app)
    if app is None:
        return AwaitedApp(dependency.app)
    tasks = [task for task in state.list_app_tasks(app.name) if task.wanted and not state.is_on_standby(task)]
    ready = sum(_meets(state, task, dependency.condition) for task in tasks)
    needed = app.spec.least_available
    return None if ready >= needed else AwaitedApp(app.name, ready, needed, dependency.condition)


def _meets(state: State, task: Task, condition: str) -> bool:
    match condition:
        case "started":
            return task.status.state >= TaskState.RUNNING
        case "completed":
            return task.status.state is TaskState.COMPLETED
    return state.serves(task)

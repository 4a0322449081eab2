"""Stops apps in reverse dependency order when they are stopped or deleted together.

Each app stops only after the apps that depend on it. Only apps in the same namespace count, so that no user can delay
the stop of another user's app.
"""

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.task import Task
from consensus.queries.apps.dependencies import is_app_stopped
from consensus.store import secondary_indexes
from consensus.store.state import State

SLACK_S = 10.0
"""Extra time allowed for stopping one app beyond its own timeouts, to cover the engine and the node's reports."""


class StoppingDependents(Struct, frozen=True):
    """The replicas of dependent apps that must stop before an app's own replicas.

    Attributes:
        bound_s: the maximum time that they need to stop in sequence, counted from the stop request.
    """

    task_ids: frozenset[str]
    bound_s: float


def has_dependents(state: State, spec: AppSpec) -> bool:
    """Return whether an app of the same namespace depends on the app."""
    others = state.get_indexed_keys(secondary_indexes.APPS_BY_DEPENDENCY, spec.name)
    return any(state.apps[name].spec.namespace == spec.namespace for name in others)


def find_stopping_dependents(state: State, spec: AppSpec) -> StoppingDependents:
    """Return the still running replicas of stopped and deleted apps that depend on the app, even transitively."""
    dependents: dict[str, set[str]] = {}
    longest_s: dict[str, float] = {}
    unread = {spec.name}
    while unread:
        needed = unread.pop()
        ending = _map_dependent_stop_times(state, needed, spec.namespace)
        dependents[needed] = set(ending)
        longest_s |= ending
        unread |= ending.keys() - dependents.keys()
    found: set[str] = set()
    wave, bound_s = {spec.name}, 0.0
    # The bounded loop terminates even on a dependency cycle, which the revisions of deleted apps can form.
    for _ in range(len(longest_s)):
        wave = {name for needed in wave for name in dependents[needed]} - {spec.name}
        found |= wave
        bound_s += max((longest_s[name] for name in wave), default=0.0)
    tasks = (task for name in found for task in state.list_app_tasks(name))
    return StoppingDependents(frozenset(task.id for task in tasks if may_be_running(state, task)), bound_s)


def _map_dependent_stop_times(state: State, needed: str, namespace: str) -> dict[str, float]:
    """Map each stopped or deleted app in `namespace` that depends on `needed` to its maximum stop time."""
    stopped = (
        name
        for name in state.find(secondary_indexes.APPS_BY_DEPENDENCY, needed)
        if is_app_stopped(state, state.apps[name])
    )
    # A deleted app has no row, but its specs stay as long as its replicas.
    keys = (key for key in state.find(secondary_indexes.SPECS_BY_DEPENDENCY, needed) if key[0] not in state.apps)
    deleted = (key[0] for key in keys if state.specs[key].namespace == namespace)
    longest_s = {}
    for name in {*stopped, *deleted}:
        specs = (state.specs[key] for key in state.find(secondary_indexes.SPECS_BY_OWNER, name))
        if times_s := [compute_max_stop_s(s) for s in specs if s.depends_on and s.namespace == namespace]:
            longest_s[name] = max(times_s)
    return longest_s


def may_be_running(state: State, task: Task) -> bool:
    """Return whether the replica has a container that has not ended, on a node that can report its end."""
    node = None if task.node_id is None else state.nodes.get(task.node_id)
    if task.run or node is None or not node.tasks_count_as_alive:
        return False
    return not all(status.state.terminal for status in (task.status, *task.containers.values()))


def compute_max_stop_s(spec: AppSpec) -> float:
    """Return the maximum time that stopping a replica can take.

    The proxy's open requests, the main container and each sidecar each get the grace period, in sequence.
    """
    return spec.drain_timeout_s + spec.stop_grace_period_s * (bool(spec.routes) + 1 + len(spec.sidecars)) + SLACK_S

"""The order in which apps that are stopped or deleted together end: each after the apps that depend on it. Pure.

Only apps of the same namespace count, so that no user can delay the stop of another user's app.
"""

from __future__ import annotations

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.task import Task
from consensus.queries.endings import is_stopped
from consensus.store import lookups
from consensus.store.state import State

SLACK_S = 10.0
"""What the stop of one app may take beyond its own timeouts, for the engine and the reports of its node."""


class Dependents(Struct, frozen=True):
    """The replicas that have to end before those of an app.

    Attributes:
        bound_s: the longest time that they need, one after the other, from the order to stop them.
    """

    task_ids: frozenset[str]
    bound_s: float


def has_dependents(state: State, spec: AppSpec) -> bool:
    """Return whether an app of the same namespace depends on the app."""
    others = state.get_members(lookups.APPS_BY_DEPENDENCY, spec.name)
    return any(state.apps[name].spec.namespace == spec.namespace for name in others)


def find_ending_dependents(state: State, spec: AppSpec) -> Dependents:
    """Return the running replicas of the stopped and deleted apps that depend on the app, also through one another."""
    dependents: dict[str, set[str]] = {}
    longest_s: dict[str, float] = {}
    unread = {spec.name}
    while unread:
        needed = unread.pop()
        ending = _map_ending_dependents(state, needed, spec.namespace)
        dependents[needed] = set(ending)
        longest_s |= ending
        unread |= ending.keys() - dependents.keys()
    found: set[str] = set()
    wave, bound_s = {spec.name}, 0.0
    # The range ends a cycle, which the revisions of deleted apps can form.
    for _ in range(len(longest_s)):
        wave = {name for needed in wave for name in dependents[needed]} - {spec.name}
        found |= wave
        bound_s += max((longest_s[name] for name in wave), default=0.0)
    tasks = (task for name in found for task in state.list_app_tasks(name))
    return Dependents(frozenset(task.id for task in tasks if may_run(state, task)), bound_s)


def _map_ending_dependents(state: State, needed: str, namespace: str) -> dict[str, float]:
    """Return the stopped and deleted apps of `namespace` that depend on `needed`, each with its longest stop."""
    stopped = (name for name in state.find(lookups.APPS_BY_DEPENDENCY, needed) if is_stopped(state, state.apps[name]))
    # A deleted app has no row, but its specs stay as long as its replicas.
    keys = (key for key in state.find(lookups.SPECS_BY_DEPENDENCY, needed) if key[0] not in state.apps)
    deleted = (key[0] for key in keys if state.specs[key].namespace == namespace)
    longest_s = {}
    for name in {*stopped, *deleted}:
        specs = (state.specs[key] for key in state.find(lookups.SPECS_BY_OWNER, name))
        if times_s := [compute_longest_stop_s(s) for s in specs if s.depends_on and s.namespace == namespace]:
            longest_s[name] = max(times_s)
    return longest_s


def may_run(state: State, task: Task) -> bool:
    """Return whether the replica has a container that has not ended, on a node that can report its end."""
    node = None if task.node_id is None else state.nodes.get(task.node_id)
    if task.run or node is None or not node.holds_tasks:
        return False
    return not all(status.state.terminal for status in (task.status, *task.containers.values()))


def compute_longest_stop_s(spec: AppSpec) -> float:
    """Open requests of the proxy, the main container and each sidecar get the grace period, one after the other."""
    return spec.drain_timeout_s + spec.stop_grace_period_s * (bool(spec.routes) + 1 + len(spec.sidecars)) + SLACK_S

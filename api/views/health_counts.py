"""Counts healthy and unhealthy nodes, containers and services, incrementally as the cluster state changes."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Literal, NamedTuple

from api.views.container import is_state_unknown
from consensus.apply.node import get_health_status_text
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.model.app import App
from consensus.model.node import Node, NodeStatus
from consensus.model.service import Service
from consensus.model.task import Health, Task, TaskState
from consensus.queries.nodes.drain import omit_waiting_successors
from consensus.store.persistent_map import EMPTY, Map
from consensus.store.state import State

Count = Literal["containers", "healthy", "unhealthy", "unchecked", "services", "answered", "silent"]
"""The name of a counter.

The `answered` counter counts healthy services, which have a working replica or need no replicas. The `silent` counter
counts services that have only failing or lost replicas.
"""


class _CounterContribution(NamedTuple):
    """The contribution of one task or service to the counters of its namespace.

    Attributes:
        app: for a task, its app. `working` and `failing` are also tallied per app.
    """

    namespace: str
    counts: tuple[Count, ...]
    app: str = ""
    working: bool = False
    failing: bool = False


class HealthCounts:
    """Health counters that are updated by diffing each State against the previous one.

    Callers may pass `State` snapshots in any order, not only newer ones. For the diff, four tables of the previous
    State are kept in memory. Not thread-safe.
    """

    def __init__(self) -> None:
        self._nodes: Map[str, Node] = EMPTY
        self._tasks: Map[str, Task] = EMPTY
        self._apps: Map[str, App] = EMPTY
        self._services: Map[str, Service] = EMPTY
        self._healthy_nodes: set[str] = set()
        self._draining_nodes: set[str] = set()
        self._of_tasks: dict[str, _CounterContribution] = {}
        self._of_services: dict[str, _CounterContribution] = {}
        self._working: Counter[str] = Counter()
        self._failing: Counter[str] = Counter()
        self._total: Counter[Count] = Counter()
        self._by_namespace: dict[str, Counter[Count]] = defaultdict(Counter)
        self._stale_apps: set[str] = set()

    def compute_counts(self, state: State, reach: NamespaceScope) -> tuple[int, Counter[Count]]:
        """Return the number of healthy nodes, and the counters summed over the namespaces in `reach`."""
        self._update_counts(state)
        if reach.namespaces is None:
            counts = self._total.copy()
        else:
            counts = sum((self._by_namespace.get(name, Counter()) for name in reach.namespaces), Counter())
        for task in self._list_waiting_replacements(state):
            if reach.holds((counted := self._of_tasks[task.id]).namespace):
                counts.subtract(counted.counts)
        return len(self._healthy_nodes), counts

    def _list_waiting_replacements(self, state: State) -> Iterable[Task]:
        on_draining = (task for node_id in self._draining_nodes for task in state.list_node_tasks(node_id))
        for app in {task.app for task in on_draining}:
            wanted = [task for task in state.list_app_tasks(app) if task.wanted and not task.is_finished_job_attempt]
            shown = {task.id for task in omit_waiting_successors(state, wanted)}
            yield from (task for task in wanted if task.id not in shown)

    def _update_counts(self, state: State) -> None:
        task_ids = set(state.tasks.diff(self._tasks))
        for node_id in state.nodes.diff(self._nodes):
            node, before = state.nodes.get(node_id), self._nodes.get(node_id)
            _add_or_discard(
                self._healthy_nodes, node_id, is_member=node is not None and get_health_status_text(node) == "healthy"
            )
            _add_or_discard(self._draining_nodes, node_id, is_member=node is not None and node.draining)
            if node is None or before is None or (node.status, node.conditions) != (before.status, before.conditions):
                task_ids.update(task.id for task in state.list_node_tasks(node_id))
        for task_id in task_ids:
            self._replace_contribution(
                self._of_tasks, task_id, _compute_task_contribution(state, state.tasks.get(task_id))
            )
        services = set(state.services.diff(self._services))
        for name in self._stale_apps.union(state.apps.diff(self._apps)):
            for app in (self._apps.get(name), state.apps.get(name)):
                services.update(() if app is None else app.service_names)
        for name in services:
            self._replace_contribution(self._of_services, name, self._compute_service_contribution(state, name))
        # Update these last, so that the next call redoes all the work after an error.
        self._stale_apps = set()
        self._nodes, self._tasks, self._apps, self._services = state.nodes, state.tasks, state.apps, state.services

    def _compute_service_contribution(self, state: State, name: str) -> _CounterContribution | None:
        service = state.services.get(name)
        if service is None:
            return None
        apps = list(state.apps_by_service.get(name, ()))
        expected = [app for app in apps if state.apps[app].spec.replicas]
        if not expected or any(app in self._working for app in expected):
            return _CounterContribution(service.namespace, ("services", "answered"))
        is_failing = any(app in self._failing for app in apps)
        return _CounterContribution(service.namespace, ("services", "silent") if is_failing else ("services",))

    def _replace_contribution(
        self, known: dict[str, _CounterContribution], key: str, new: _CounterContribution | None
    ) -> None:
        if new == known.get(key):
            return
        if key in known:
            self._apply_contribution(known.pop(key), -1)
        if new is not None:
            known[key] = new
            self._apply_contribution(new, 1)

    def _apply_contribution(self, counted: _CounterContribution, sign: int) -> None:
        own = self._by_namespace[counted.namespace]
        for name in counted.counts:
            self._total[name] += sign
            own[name] += sign
        if not any(own.values()):
            del self._by_namespace[counted.namespace]
        for apps, counts in ((self._working, counted.working), (self._failing, counted.failing)):
            if counts:
                self._stale_apps.add(counted.app)
                apps[counted.app] += sign
                if not apps[counted.app]:
                    del apps[counted.app]


def _add_or_discard(members: set[str], key: str, *, is_member: bool) -> None:
    if is_member:
        members.add(key)
    else:
        members.discard(key)


def _compute_task_contribution(state: State, task: Task | None) -> _CounterContribution | None:
    if task is None or not task.wanted:
        return None
    namespace, is_failing = state.specs[task.app, task.revision].namespace, _is_unhealthy(task)
    if task.is_finished_job_attempt:
        return _CounterContribution(namespace, (), task.app, failing=is_failing)
    if is_failing or is_state_unknown(state, task):
        failing = is_failing or _is_lost(state, task)
        return _CounterContribution(namespace, ("containers", "unhealthy"), task.app, failing=failing)
    if not task.serving:
        return _CounterContribution(namespace, ("containers",), task.app)
    counts: tuple[Count, ...] = ("containers", "unchecked") if task.health is Health.NONE else ("containers", "healthy")
    return _CounterContribution(namespace, counts, task.app, working=True)


def _is_lost(state: State, task: Task) -> bool:
    """Return whether the task's state is unknown, other than during an announced restart of its node's daemon."""
    node = state.nodes.get(task.node_id or "")
    return node is not None and node.status is not NodeStatus.RESTARTING and is_state_unknown(state, task)


def _is_unhealthy(task: Task) -> bool:
    """Return whether a container has failed, has stopped with its engine, or cannot be placed on a node.

    A container that is pulling its image or starting counts as neither healthy nor unhealthy.
    """
    is_faulty = task.status.keeps_crashing or task.status.listens_on_wrong_port or task.is_unschedulable
    is_down = task.status.is_interrupted or _has_ended_badly(task)
    return is_faulty or is_down or task.health in (Health.UNHEALTHY, Health.UNREADY)


def _has_ended_badly(task: Task) -> bool:
    """Return whether a container has terminated abnormally.

    Completing for good is normal, and so is a clean exit that is followed by a restart.
    """
    state = task.status.state
    return state.terminal and not (
        state is TaskState.COMPLETED and (task.status.final or task.status.is_restarting_cleanly)
    )

"""Horizontal autoscaling of apps by CPU usage.

The rule is that of Kubernetes' horizontal pod autoscaler: choose the replica count that brings the mean usage to the
target, and change nothing within a tolerance. Replicas without a measurement count as idle when scaling up, and as
exactly on target when scaling down, so that missing data changes nothing.

To avoid flapping, scaling up uses the lowest recommendation within the app's scale-up window, and scaling down uses the
highest recommendation within its scale-down window. A new leader has no recommendations yet, so it too waits a whole
window before scaling an app down.
"""

import math
from collections.abc import Iterable, Mapping

from msgspec import Struct

from consensus.commands import ScaleApp
from consensus.model.app import App
from consensus.model.autoscale import Autoscale, Autoscaled
from consensus.model.task import Task
from consensus.store.state import State
from hivemind.orchestrator.apps.cpu_use import CpuUsageHistory
from runtime.supervision.error_boundary import catch_and_report

DEFAULT_CORES = 1.0
"""The number of cores to which the `cpu_target` percentage refers, if the app requests no CPU."""
MAX_GROWTH_FACTOR = 2
MIN_GROWTH_STEP = 4
"""The maximum scale-up step: doubling the replica count or adding 4, whichever is more (as in Kubernetes)."""
_ROUNDING = 1e-6


class ReplicaCountRecommendation(Struct, frozen=True):
    """A recommended replica count, valid from `at_s` (event loop time) until the next recommendation."""

    at_s: float
    replicas: int
    reason: str = ""


class _RecommendationHistory(Struct):
    """One app's recommendation history, oldest first. It starts with the app's initial replica count."""

    created_at_s: float
    replicas: int
    autoscaled: Autoscaled | None
    recommendations: list[ReplicaCountRecommendation]

    def add(self, new: ReplicaCountRecommendation, longest_s: float) -> None:
        """Append a recommendation, and drop those that ended more than `longest_s` ago."""
        history = self.recommendations
        if history[-1].replicas == new.replicas:
            new = ReplicaCountRecommendation(history.pop().at_s, new.replicas, new.reason)
        history.append(new)
        while len(history) > 1 and history[1].at_s <= new.at_s - longest_s:
            del history[0]


class Autoscaler:
    """The autoscaler's state for one leadership term: CPU measurements and recommendations."""

    def __init__(self) -> None:
        self.use = CpuUsageHistory()
        self._touched: set[str] = set()
        self._names: set[str] = set()
        self._watched: dict[str, _RecommendationHistory] = {}

    def mark_apps_changed(self, apps: Iterable[str]) -> None:
        """Record that these apps, or their tasks, have changed."""
        self._touched.update(apps)

    def apps(self, state: State) -> frozenset[str]:
        """Return the names of the apps that have autoscaling enabled."""
        for name in self._touched:
            app = state.apps.get(name)
            if app is not None and app.spec.autoscale is not None:
                self._names.add(name)
            else:
                self._names.discard(name)
                self._watched.pop(name, None)
        self._touched.clear()
        return frozenset(self._names)

    def record_recommendations(self, state: State, now_s: float) -> None:
        """Record a recommendation for each app from the latest measurements. `now_s` is event loop time."""
        kept: set[str] = set()
        for name in self.apps(state):
            with catch_and_report(f"app {name}"):
                app = state.apps[name]
                tasks = list_tasks_counted_for_cpu(state, app)
                kept.update(task.id for task in tasks)
                watched = self._get_history(app, now_s)
                used = self.use.compute_cores_by_task((task.id for task in tasks), now_s)
                # Without measurements the recommendation is to change nothing.
                new = recommend_replica_count(app, used, now_s) or ReplicaCountRecommendation(now_s, app.spec.replicas)
                watched.add(new, max(_get_stabilisation_windows_s(app)))
        self.use.keep_only(kept)

    def _get_history(self, app: App, now_s: float) -> _RecommendationHistory:
        """Return the app's history, resetting it if a user has changed the replica count.

        A manually set count thus holds for a whole window.
        """
        watched, replicas = self._watched.get(app.name), app.spec.replicas
        if watched is not None and watched.created_at_s == app.created_at_s:
            ours = app.autoscaled is not None and app.autoscaled.replicas == replicas
            if watched.replicas == replicas or (ours and app.autoscaled != watched.autoscaled):
                watched.replicas, watched.autoscaled = replicas, app.autoscaled
                return watched
        watched = _RecommendationHistory(
            app.created_at_s, replicas, app.autoscaled, [ReplicaCountRecommendation(now_s, replicas)]
        )
        self._watched[app.name] = watched
        return watched

    def plan(self, state: State, now_s: float) -> list[ScaleApp]:
        """Return commands that scale apps to their recommended counts. `now_s` is event loop time."""
        commands = []
        for name in sorted(self.apps(state)):
            app, watched = state.apps[name], self._watched.get(name)
            autoscale, replicas = app.spec.autoscale, app.spec.replicas
            if watched is None or autoscale is None or watched.replicas != replicas:
                continue
            with catch_and_report(f"app {name}"):
                wanted = autoscale.clamp(
                    apply_stabilisation_windows(watched.recommendations, replicas, autoscale, now_s)
                )
                if wanted != replicas:
                    reason = (
                        watched.recommendations[-1].reason or f"autoscale allows {autoscale.min} to {autoscale.max}"
                    )
                    commands.append(ScaleApp(name, wanted, reason, previous=replicas))
        return commands


def _get_stabilisation_windows_s(app: App) -> tuple[float, float]:
    autoscale = app.spec.autoscale
    return (0.0, 0.0) if autoscale is None else (autoscale.up_window_s, autoscale.down_window_s)


def list_tasks_counted_for_cpu(state: State, app: App) -> list[Task]:
    """Return the replicas whose CPU usage counts: those that receive requests."""
    return [task for task in state.list_app_tasks(app.name) if task.serving and not state.is_on_standby(task)]


def recommend_replica_count(app: App, used: Mapping[str, float], now_s: float) -> ReplicaCountRecommendation | None:
    """Make a recommendation from the cores that each replica uses, by task id; None without measurements."""
    autoscale, replicas = app.spec.autoscale, app.spec.replicas
    if autoscale is None or not used:
        return None
    target = autoscale.cpu_target / 100 * (app.spec.resources.cpu or DEFAULT_CORES)
    total = sum(used.values())
    reason = f"{len(used)} of {replicas} replicas use {total:.2f} cores, the target is {target:.2f} each"
    return ReplicaCountRecommendation(
        now_s, compute_desired_replicas(autoscale, target, replicas, len(used), total), reason
    )


def compute_desired_replicas(autoscale: Autoscale, target: float, replicas: int, measured: int, used: float) -> int:
    """Return the replica count that brings the mean usage to `target` cores.

    `measured` of the `replicas` have measurements, and use `used` cores in total.
    """
    unmeasured = max(0, replicas - measured)
    at_most = used + unmeasured * target
    wanted = replicas
    if used > replicas * target * (1 + autoscale.tolerance):
        wanted = min(_ceil_with_tolerance(used / target), max(MAX_GROWTH_FACTOR * replicas, replicas + MIN_GROWTH_STEP))
    elif at_most < replicas * target * (1 - autoscale.tolerance):
        wanted = _ceil_with_tolerance(at_most / target)
    return autoscale.clamp(wanted)


def _ceil_with_tolerance(value: float) -> int:
    return math.ceil(value - _ROUNDING)


def apply_stabilisation_windows(
    history: Iterable[ReplicaCountRecommendation], replicas: int, autoscale: Autoscale, now_s: float
) -> int:
    """Return the replica count to scale to: as close to `replicas` as the recent recommendations allow.

    The scale-up window and the scale-down window each include at least the latest recommendation.
    """
    history = list(history)
    up, down = (
        _list_recommendations_since(history, now_s - autoscale.up_window_s),
        _list_recommendations_since(history, now_s - autoscale.down_window_s),
    )
    least, most = min(each.replicas for each in up), max(each.replicas for each in down)
    return least if least > replicas else min(most, replicas)


def _list_recommendations_since(
    history: list[ReplicaCountRecommendation], at_s: float
) -> list[ReplicaCountRecommendation]:
    """Return the recommendations after `at_s`, and the one that was valid at that time."""
    first = next((i for i, each in enumerate(history) if each.at_s > at_s), len(history))
    return history[max(0, first - 1) :]

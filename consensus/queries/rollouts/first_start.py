"""Checks whether the first replicas of a new app are working.

No deployment monitors them, because there is nothing to roll back to.
"""

from consensus.model.app import App
from consensus.model.container_findings import LOOPS_FOR_S, LOOPS_FROM
from consensus.queries.rollouts.rollout_progress import find_serving_since_s
from consensus.store.state import State


def choose_monitor_period_s(app: App, default_s: float) -> float:
    """Return how long new replicas must keep running. `default_s` is the daemon's `deploy_watch`."""
    strategy = app.spec.update_strategy
    return strategy.monitor_s if strategy is not None and strategy.has_explicit_monitor_period else default_s


def find_monitoring_end_s(state: State, app: App, wall_s: float, default_s: float) -> float:
    """Return the Unix time at which all serving replicas will have served for the whole monitoring period."""
    watch_s = choose_monitor_period_s(app, default_s)
    since = [find_serving_since_s(task, wall_s) for task in state.list_app_tasks(app.name) if task.serving]
    return max(since) + watch_s if since and watch_s else 0.0


def explain_failed_first_start(state: State, app: App) -> str:
    """Return why the app's first start has failed, naming the replica, or "" if it may still succeed."""
    for task in state.list_app_tasks(app.name):
        status = task.status
        if task.wanted and status.listens_on_wrong_port and not status.serves:
            return status.message
        is_late = (status.started_at_s or 0.0) - task.created_at_s >= LOOPS_FOR_S
        has_crashed = status.keeps_crashing or bool(status.exit_code)
        if task.wanted and has_crashed and status.unexpected_restarts >= LOOPS_FROM and is_late:
            return f"{task.name}: {status.message}"
    return ""

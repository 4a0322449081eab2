"""Computes the surge and unavailability limits for replacing an app's replicas."""

from msgspec import Struct

from consensus.model.app import App
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.update_strategy import RollingUpdate, Simple, Strategy, resolve_replica_count
from consensus.queries.rollouts.rollout_progress import is_within_failure_ratio
from consensus.queries.rollouts.singleton_services import must_stop_before_replacement
from consensus.store.state import State


class RolloutLimits(Struct, frozen=True):
    """How far a rollout may deviate from the desired number of replicas.

    Attributes:
        surge: how many replicas may run above the desired number.
        unavailable: how many replicas below the desired number may be serving.
        stop_first: whether an old replica stops before its replacement starts.
        give_way: whether an old replica stops if there is no capacity for its replacement.
        accept_failing: whether an old replica stops even though its replacement is failing.
    """

    surge: int = 1
    unavailable: int = 0
    stop_first: bool = False
    give_way: bool = False
    accept_failing: bool = False


def compute_rollout_limits(state: State, app: App, deployment: Deployment | None) -> RolloutLimits:
    """Return the limits of the deployment's strategy. Restarts and drains replace one replica at a time.

    Replicas that must not run twice (`keep_lost`) stop before their replacements start. So does a singleton that is
    being restarted. A singleton is an app's only replica, which should not overlap with its replacement. In a drain, a
    singleton stays until its replacement is serving, because there may be no node for the replacement.
    """
    if deployment is None:
        stops_first = app.spec.keep_lost or _is_restarting_singleton_app(state, app)
        return RolloutLimits(0, 1, stop_first=True) if stops_first else RolloutLimits()
    replicas = max(1, app.spec.replicas)
    back = deployment.status is DeploymentStatus.ROLLING_BACK
    strategy = deployment.strategy
    if deployment.forced or isinstance(strategy, Simple):
        return RolloutLimits(0, replicas, stop_first=True)
    accept = not back and (strategy.failure_action == "continue" or is_within_failure_ratio(state, app, deployment))
    # A replica that has completed counts as failing, too.
    accept = accept or (deployment.one_shot and not back)
    if app.spec.keep_lost and not _is_start_first_requested(strategy):
        stops = RollingUpdate(order="stop-first", max_unavailable=getattr(strategy, "max_unavailable", None))
        return RolloutLimits(
            0, stops.get_surge_and_unavailable(replicas)[1], stop_first=True, give_way=back, accept_failing=accept
        )
    if isinstance(strategy, RollingUpdate):
        surge, unavailable = strategy.get_surge_and_unavailable(replicas)
        if app.spec.min_available is not None:
            unavailable = min(unavailable, app.spec.replicas - app.spec.min_available_count)
            # If no replica may be missing, only an additional one allows progress.
            surge = surge or (0 if unavailable else 1)
        return RolloutLimits(surge, unavailable, strategy.stop_first, give_way=back, accept_failing=accept)
    return RolloutLimits(
        max(1, resolve_replica_count("25%", replicas, up=True)), 0, give_way=back, accept_failing=accept
    )


def _is_restarting_singleton_app(state: State, app: App) -> bool:
    return must_stop_before_replacement(state, app, app.spec, app.spec.update_strategy) and any(
        task.generation < app.generation for task in state.list_app_tasks(app.name)
    )


def _is_start_first_requested(strategy: Strategy) -> bool:
    """Return whether the user explicitly asked for new replicas to start before old ones stop."""
    return isinstance(strategy, RollingUpdate) and (strategy.order == "start-first" or bool(strategy.max_surge))

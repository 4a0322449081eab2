"""Decides each app deployment's next transition (`DeploymentAction`): next step, completion, failure or rollback.

Transitions are stored in the replicated state, and `replicas` and `rolling` adjust the replicas to them. So a new
leader continues where the previous one stopped.
"""

from msgspec import Struct

from consensus.apply.rollout import is_in_monitoring_phase
from consensus.commands import AdvanceDeployment, EndStandby, ForgetRuns
from consensus.log.feature_levels import MEASURED_STATES
from consensus.model.app import App
from consensus.model.deployment import Deployment, DeploymentAction, DeploymentStatus
from consensus.model.update_strategy import ABTesting, BlueGreen
from consensus.queries.apps.dependencies import describe_failed_dependency, find_failed_dependency
from consensus.queries.backups.restores import is_held
from consensus.queries.network.domain_health import (
    describe_domain_problem,
    find_project,
    group_running_deployments_by_site,
    list_deployment_problems,
)
from consensus.queries.nodes.drain import map_unmovable_replicas
from consensus.queries.operations.operation_conflicts import find_rollout_conflict
from consensus.queries.rollouts.rollout_deadline import CLOCK_SKEW_S, find_progress_deadline_s, find_progress_timeout_s
from consensus.queries.rollouts.rollout_progress import (
    RolloutStepProgress,
    describe_closed_route_port,
    describe_failing_replicas,
    is_undecided_ab_test,
    list_added_route_ports,
    list_new_revision_replicas,
    measure_progress,
    tolerates_failures,
)
from consensus.store.state import State
from hivemind.orchestrator.apps.hooks import Advance, decide_transition_from_hook, plan_hook_run_pruning
from hivemind.orchestrator.apps.replacement_feasibility import explain_irreplaceable_replicas, explain_stop_all_blocker
from hivemind.orchestrator.scheduler.unschedulable import explain_unschedulable

Command = AdvanceDeployment | EndStandby | ForgetRuns
INF = float("inf")
ROUTE_WATCH_S = 3.0
"""How long nodes have to report that running replicas do not listen on the port of a new route."""


class Wait(Struct, frozen=True):
    """Do nothing before `until_s` (Unix seconds) unless the state changes. Infinity means no timer."""

    until_s: float = INF


Decision = Advance | Wait


def plan_transitions(state: State, wall_s: float) -> list[Command]:
    """Return at most one transition for each app. `wall_s` is Unix time, as in the state."""
    return plan_transitions_and_deadline(state, wall_s)[0]


def plan_transitions_and_deadline(state: State, wall_s: float, watch_s: float = 0.0) -> tuple[list[Command], float]:
    """Return the commands, and when to plan again if the state does not change (Unix seconds, or infinity).

    `watch_s` is how long new replicas must keep running before their deployment is complete.
    """
    apps = [state.apps[name] for name in sorted(state.changing_apps)]
    active = (app for app in apps if not (state.is_namespace_suspended(app.spec.namespace) or is_held(state, app.spec)))
    decisions = [_decide_app_deployment_command(state, app, wall_s, watch_s) for app in active]
    commands = [*(decision for decision in decisions if not isinstance(decision, Wait)), *plan_hook_run_pruning(state)]
    due_at_s = min((each.until_s if isinstance(each, Wait) else wall_s for each in decisions), default=INF)
    return commands, due_at_s


def _decide_app_deployment_command(
    state: State, app: App, wall_s: float, watch_s: float
) -> AdvanceDeployment | EndStandby | Wait:
    deployment, standby = state.find_active_deployment(app), app.standby
    until_s = INF
    if deployment is not None:
        decision = _decide_transition(state, app, deployment, wall_s)
        if not isinstance(decision, Wait) and decision[0] is DeploymentAction.COMPLETE:
            decision = _monitor_new_replicas(state, app, deployment, wall_s, watch_s) or decision
        if not isinstance(decision, Wait):
            return _make_advance_command(state, deployment, *decision)
        until_s = decision.until_s
    if standby is not None and standby.until_s is not None:
        if wall_s >= standby.until_s:
            return EndStandby(app.name, standby.revision)
        until_s = min(until_s, standby.until_s)
    return Wait(until_s)


def _make_advance_command(
    state: State, deployment: Deployment, move: DeploymentAction, message: str
) -> AdvanceDeployment:
    return AdvanceDeployment(
        deployment_id=deployment.id,
        version=deployment.version,
        move=move,
        message=message,
        winner=_choose_ab_test_winner(state, deployment) if move is DeploymentAction.STEP else 0,
    )


def _decide_transition(state: State, app: App, deployment: Deployment, wall_s: float) -> Decision:
    match deployment.status:
        case DeploymentStatus.IN_PROGRESS if deployment.step == 0:
            move = decide_transition_from_hook(state, deployment, "pre", (DeploymentAction.START, ""))
            if move is None or (
                move[0] is DeploymentAction.START and find_rollout_conflict(state, deployment) is not None
            ):
                return Wait()
            return move
        case DeploymentStatus.IN_PROGRESS:
            return _decide_in_progress_transition(state, app, deployment, wall_s)
        case DeploymentStatus.ROLLING_BACK:
            return _decide_rollback_transition(state, app, deployment, wall_s)
        case _:
            return Wait()


def _decide_in_progress_transition(state: State, app: App, deployment: Deployment, wall_s: float) -> Decision:
    seen = measure_progress(state, app, deployment, wall_s)
    # In an A/B test, a variant that fails has lost, so the step need not wait for it.
    complete = _is_step_complete(state, app, deployment, seen) or (
        is_undecided_ab_test(deployment) and seen.failing > 0
    )
    late = not complete and wall_s >= seen.deadline_at_s
    if not tolerates_failures(deployment) and (why := _explain_failure(state, app, deployment, seen, late=late)):
        return DeploymentAction.FAIL, why
    if not complete and not late:
        return Wait(min(seen.counts_next_at_s, seen.deadline_at_s))
    return _decide_transition_after_step(state, deployment, seen, wall_s, complete=complete)


def _monitor_new_replicas(
    state: State, app: App, deployment: Deployment, wall_s: float, watch_s: float
) -> Decision | None:
    """Monitor a deployment whose new replicas all serve. Return a wait or a failure, or None if it may complete.

    Monitoring comes after the promotion, so that new ports and routes do not wait for it. A replica that fails during
    it fails the deployment as usual.
    """
    if (watch_s or deployment.strategy.has_explicit_monitor_period) and (
        decision := _check_domain_errors(state, app, deployment)
    ):
        return decision
    # Below this feature level, monitoring would make the cluster refuse further deployments.
    if state.feature_level < MEASURED_STATES or deployment.strategy.has_explicit_monitor_period:
        return None
    if not tolerates_failures(deployment) and (why := describe_closed_route_port(state, app, deployment)):
        return DeploymentAction.FAIL, why
    if not deployment.in_place:
        # Replicas whose failures are tolerated, and that keep restarting, must not prolong the monitoring.
        since_s = min(measure_progress(state, app, deployment, wall_s).steady_at_s, deployment.step_at_s)
    elif list_added_route_ports(state, app, deployment) and deployment.step_at_s <= wall_s + CLOCK_SKEW_S:
        since_s, watch_s = deployment.step_at_s, min(watch_s, ROUTE_WATCH_S)
    else:
        return None
    return Wait(since_s + watch_s) if watch_s and wall_s < since_s + watch_s else None


def _check_domain_errors(state: State, app: App, deployment: Deployment) -> Decision | None:
    """Return a wait while the app's domains return errors after the switch to the new replicas.

    Return a failure if the errors persist.

    Do not fail while other apps of the stack are still being replaced, because the errors may be theirs.
    """
    errors = [(domain, each) for domain, each in list_deployment_problems(state, deployment) if not each.is_slow]
    if not errors or tolerates_failures(deployment):
        return None
    lasting = next((pair for pair in errors if pair[1].is_lasting), None)
    others = (
        each for each in group_running_deployments_by_site(state).get(find_project(app), ()) if each.id != deployment.id
    )
    if lasting is None or not all(is_in_monitoring_phase(state, each) for each in others):
        return Wait()
    return DeploymentAction.FAIL, f"since the update, {describe_domain_problem(*lasting)}"


def _is_step_complete(state: State, app: App, deployment: Deployment, seen: RolloutStepProgress) -> bool:
    if deployment.is_stopping_all:
        return not state.task_ids_by_app.get(app.name)
    return seen.counted >= seen.wanted


def _explain_failure(state: State, app: App, deployment: Deployment, seen: RolloutStepProgress, *, late: bool) -> str:
    """Return why the deployment has failed, or "" if it has not."""
    strategy = deployment.strategy
    if seen.failing > (strategy.max_failure_ratio or 0.0) * seen.wanted:
        return f"{seen.failing} of {seen.wanted} new replicas fail: {describe_failing_replicas(state, app, deployment)}"
    serving = f"{seen.counted} of {seen.wanted} new replicas serve"
    if seen.counted < seen.wanted and (ended := find_failed_dependency(state, app.name, deployment.new_revision)):
        return describe_failed_dependency(ended)
    if seen.unplaced is not None and (why := _explain_unschedulable(state, app, deployment)):
        return f"{serving}, and the others never will: {why}"
    if late:
        since = f"no progress for {find_progress_timeout_s(state, app, strategy):g} s"
        if why := explain_stop_all_blocker(state, app):
            return f"the old replicas keep serving, because no new one could start, {since}: {why}"
        if seen.counted >= seen.wanted:
            return f"the old replicas have not stopped, {since}"
        blocked = (
            explain_irreplaceable_replicas(state, app) if seen.unplaced is None else seen.unplaced.placement_message
        )
        unfinished = "they have not completed" if deployment.one_shot else "they are not healthy"
        why = blocked or describe_failing_replicas(state, app, deployment) or unfinished
        return f"{serving}, {since}: {why}"
    return ""


def _decide_transition_after_step(
    state: State, deployment: Deployment, seen: RolloutStepProgress, wall_s: float, *, complete: bool
) -> Decision:
    """Return the next transition after a step that is complete or overdue."""
    strategy = deployment.strategy
    # In a blue-green deployment, the second step is the switch itself.
    switches = isinstance(strategy, BlueGreen)
    if deployment.promoted or (deployment.step >= deployment.total_steps and not switches):
        steady_at_s = seen.steady_at_s + strategy.monitor_s
        if complete and wall_s < steady_at_s:
            return Wait(steady_at_s)
        if not deployment.promoted:
            return DeploymentAction.PROMOTE, ""
        return decide_transition_from_hook(state, deployment, "post", (DeploymentAction.COMPLETE, "")) or Wait()
    if deployment.approved_step < deployment.step:
        held_until_s = INF if strategy.manual else seen.steady_at_s + strategy.step_pause_s
        if wall_s < held_until_s:
            return Wait(held_until_s)
    return (
        (DeploymentAction.PROMOTE, "")
        if switches
        else (DeploymentAction.STEP, f"step {deployment.step + 1} of {deployment.total_steps}")
    )


def _explain_unschedulable(state: State, app: App, deployment: Deployment) -> str:
    reasons = (explain_unschedulable(state, app, revision) for revision in deployment.new_revisions)
    return next(filter(None, reasons), "")


def _decide_rollback_transition(state: State, app: App, deployment: Deployment, wall_s: float) -> Decision:
    """Decide the next transition of a rollback, which completes when the old replicas serve and the new ones are gone.

    After `progress_deadline` without progress, the rollback is forced: new replicas stop even though old ones are not
    serving. After the same time again, it completes without the old replicas that cannot be restored, such as those of
    a lost node. A serving new replica stays for as long as no node would accept the old replica that should replace it.
    """
    strategy, patience_s = deployment.strategy, deployment.strategy.progress_deadline_s
    wanted = [task for task in state.list_app_tasks(app.name) if task.wanted and not state.is_on_standby(task)]
    # Ignore the pending replacements of a blocked drain: it may last forever, while its replicas keep serving.
    successors = set(map_unmovable_replicas(state, app, wanted).values())
    wanted = [task for task in wanted if task.id not in successors]
    old = [task for task in wanted if task.revision == app.revision]
    since_s = deployment.step_at_s
    deadline_s = find_progress_deadline_s(state, app, app.revision, strategy, tasks=old, since_s=since_s, wall_s=wall_s)
    late = wall_s >= deadline_s
    missing = app.spec.replicas - len(old)
    given_up = deployment.forced and wall_s >= deadline_s + patience_s
    if app.standby is None and len(old) == len(wanted) and (missing == 0 or given_up):
        # The rollback completes even if old replicas fail, to allow another deployment that repairs the app.
        failing = sum(task.failing and not (task.serving or task.has_completed) for task in old) + missing
        waits_in_vain = find_failed_dependency(state, app.name, app.revision) is not None
        if late or waits_in_vain or all(state.serves(task) or task.failing for task in old):
            message = deployment.message
            if failing:
                message += f"; {failing} of {app.spec.replicas} old replicas fail, too"
            return (
                decide_transition_from_hook(state, deployment, "rollback", (DeploymentAction.ROLLED_BACK, message))
                or Wait()
            )
    elif late and not deployment.forced:
        return DeploymentAction.FORCE, ""
    elif given_up and app.standby is None and (reason := explain_irreplaceable_replicas(state, app)):
        message = f"{deployment.message}; new replicas keep serving until the old ones can start: {reason}"
        return (
            decide_transition_from_hook(state, deployment, "rollback", (DeploymentAction.ROLLED_BACK, message))
            or Wait()
        )
    return Wait(next((at_s for at_s in (deadline_s, deadline_s + patience_s) if at_s > wall_s), INF))


def _choose_ab_test_winner(state: State, deployment: Deployment) -> int:
    """Return the winning revision of an A/B test, or 0 if there is no contest.

    The fewest failures per replica wins. Ties go to the largest variant, and then to the first.
    """
    if not isinstance(deployment.strategy, ABTesting) or len(deployment.new_revisions) < 2:
        return 0
    tasks = list_new_revision_replicas(state, state.apps[deployment.app], deployment)

    def rank(number: int) -> tuple[bool, float, int, int]:
        own = [task for task in tasks if task.revision == deployment.new_revisions[number]]
        failures = sum(task.status.unexpected_restarts + task.failing for task in own)
        assert isinstance(deployment.strategy, ABTesting)
        # Variants without replicas come last: nothing is known about them.
        return not own, failures / max(1, len(own)), -deployment.strategy.variants[number].percentage, number

    return deployment.new_revisions[min(range(len(deployment.new_revisions)), key=rank)]

"""Decides the next step of a stack deploy: start, finish, succeed, roll back or fail.

`hivemind.stack_drivers.deploys` executes the steps, because steps that change apps must pass the API's admission
checks.
"""

import enum
import math
from collections import defaultdict
from collections.abc import Sequence

from msgspec import Struct

from consensus.apply.stack_change_blockers import find_deploy_step_blockers
from consensus.commands import AdvanceStackDeploy
from consensus.model.compose_adoption import Adoption
from consensus.model.deployment import DeploymentStatus, FailedReplica
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeployFailure, StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import Rendering
from consensus.queries.apps.dependencies import is_app_stopped, is_migration, list_awaited_apps
from consensus.queries.backups.deploy_recovery_points import advise_data_rollback
from consensus.queries.backups.restores import explain_stop_by_restore
from consensus.queries.deploys.stack_deploys import (
    find_rollback_checkpoint,
    find_row_by_name,
    list_deploys,
    list_desired_replicas,
)
from consensus.queries.deploys.stack_state import find_current_deploy, has_deployed_code
from consensus.queries.stacks.deploy_progress import ServiceProgress, measure_service_progress
from consensus.queries.volumes.copy_records import is_member
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.state import State
from consensus.store.tables import list_keys

MAX_FAILURES, MAX_REPLICAS = 5, 3
ADOPTION_MIN_UPTIME_S = 1.0
"""Minimum uptime of a service without health checks or ports, before it takes over from the Compose project that it
replaces.

The site is down during this time.
"""
_OUTCOMES = {DeploymentStatus.FAILED: "has failed", DeploymentStatus.PAUSED: "is paused"}


class DeployStep(enum.Enum):
    """The steps that change the stack's objects."""

    START = enum.auto()
    FINISH = enum.auto()
    ROLL_BACK = enum.auto()


class Wait(Struct, frozen=True):
    """Do nothing before `until_s` (Unix seconds) unless the state changes."""

    until_s: float = math.inf


Decision = DeployStep | AdvanceStackDeploy | Wait


def decide_deploy_step(state: State, row: StackDeploy, now_s: float, watch_s: float) -> Decision:
    """Return the next step of a deploy in progress. `watch_s` is how long new replicas must keep running."""
    if state.is_namespace_suspended(row.stack) or explain_stop_by_restore(state, row.stack):
        return Wait()
    if row.adoption is not None and row.adoption.is_open:
        return _decide_compose_takeover_step(state, row, row.adoption, now_s, watch_s)
    if row.status is StackDeployStatus.QUEUED:
        return _decide_unless_blocked(state, row, DeployStep.START)
    if row.status is StackDeployStatus.ROLLING_BACK and row.rollback_changes is None:
        return _decide_unless_blocked(state, row, DeployStep.ROLL_BACK)
    services = measure_service_progress(state, row, now_s, watch_s)
    failed = [each for each in services if each.state == "failed"]
    unfinished = (each for each in services if each.state in ("waiting", "paused"))
    open_ones = [each.due_at_s for each in unfinished if not _awaits_failed_dependency(state, row, each, failed)]
    wait = Wait(min(open_ones)) if open_ones else None
    if row.status is StackDeployStatus.ROLLING_BACK:
        return (
            _make_rollback_failed_command(state, row, failed)
            if failed
            else wait or _make_advance_command(row, StackDeployStatus.ROLLED_BACK)
        )
    if reason := _explain_manual_interference(state, row):
        return make_rollback_or_fail_command(state, row, reason)
    if failed:
        return _decide_after_service_failures(state, row, failed, wait)
    if wait is not None or (row.has_deferred_changes and row.mode == "staged"):
        return wait or Wait()
    if row.has_deferred_changes:
        return _decide_unless_blocked(state, row, DeployStep.FINISH)
    return _make_advance_command(row, StackDeployStatus.SUCCEEDED)


def _awaits_failed_dependency(
    state: State, row: StackDeploy, service: ServiceProgress, failed: Sequence[ServiceProgress]
) -> bool:
    """Return whether a service is waiting for a failed dependency, with no rollout deadline to end the wait."""
    app = find_row_by_name(state, "apps", row.stack, service.name) if failed and service.kind == "app" else None
    if app is None or app.rollout or service.due_at_s < math.inf:
        return False
    awaited = {strip_namespace(each.name) for each in list_awaited_apps(state, app, app.revision)}
    return any(each.name in awaited for each in failed)


def _decide_compose_takeover_step(
    state: State, row: StackDeploy, adoption: Adoption, now_s: float, watch_s: float
) -> Decision:
    """Return the next step of a deploy that is taking over a Compose project.

    Until its last stage, such a deploy can still revert to that project.
    """
    removal = "" if is_member(state, adoption.node_id) else f"node {adoption.node_id} has left the cluster"
    if row.status is StackDeployStatus.ROLLING_BACK:
        if row.rollback_changes is None:
            return _decide_unless_blocked(state, row, DeployStep.ROLL_BACK)
        message = f"{row.message}; start the compose project manually, because {removal}"
        return _make_advance_command(row, StackDeployStatus.FAILED, message) if removal else Wait()
    if removal:
        return make_rollback_or_fail_command(state, row, removal)
    if row.status is StackDeployStatus.QUEUED:
        return Wait() if adoption.is_copying else DeployStep.START
    if changed := (*row.overridden, *row.scaled):
        return make_rollback_or_fail_command(
            state, row, f"{changed[0]} was changed manually before the stack could replace the project"
        )
    services = measure_service_progress(state, row, now_s, watch_s)
    if failures := make_failure_records(state, [each for each in services if each.state == "failed"]):
        return make_rollback_or_fail_command(state, row, _join_failure_messages(failures), failures)
    up_at_s = max((_find_when_service_is_up_s(state, row, each) for each in services), default=0.0)
    if now_s < up_at_s:
        return Wait(min(up_at_s, *(each.due_at_s for each in services)))
    return _decide_unless_blocked(state, row, DeployStep.FINISH)


def _find_when_service_is_up_s(state: State, row: StackDeploy, service: ServiceProgress) -> float:
    """Return the time at which a service counts as up, by the rules of ``docker compose up --wait``.

    The service is monitored for longer once it has taken over from the Compose project.
    """
    if service.state == "ready":
        return 0.0
    if service.kind != "app" or not 0 < service.wanted <= service.ready:
        return math.inf
    app, wanted = find_row_by_name(state, "apps", row.stack, service.name), row.objects.apps[service.name]
    statuses = [task.status for task in list_desired_replicas(state, app)]
    if any(status.unexpected_restarts for status in statuses):
        return math.inf
    if wanted is None or wanted.has_serving_check or wanted.routed_ports or wanted.published_container_ports.get("tcp"):
        return 0.0
    return max(status.started_at_s or 0.0 for status in statuses) + ADOPTION_MIN_UPTIME_S


def make_rollback_or_fail_command(
    state: State, row: StackDeploy, reason: str, failures: Sequence[DeployFailure] = ()
) -> AdvanceStackDeploy:
    """Return the command that rolls a deploy back if it is atomic and has a rollback target, or else ends it."""
    if row.status is StackDeployStatus.ROLLING_BACK:
        message = f"{row.message}; {reason}. {_format_repair_advice(state, row)}"
        return _make_advance_command(row, StackDeployStatus.FAILED, message, failures)
    if _may_roll_back(state, row):
        return _make_advance_command(row, StackDeployStatus.ROLLING_BACK, reason, failures)
    if row.source.kind == "rollback" and (advice := advise_data_rollback(state, row.stack)):
        reason += f". If the newer version has migrated the data, {advice}"
    elif find_rollback_checkpoint(state, row) is not None and not _has_only_failed_code(state, row):
        reason += f"; `hivemind stack rollback {row.stack}` restores the previous version"
    return _make_advance_command(row, StackDeployStatus.FAILED, reason, failures)


def _make_advance_command(
    row: StackDeploy,
    status: StackDeployStatus,
    message: str = "",
    failures: Sequence[DeployFailure] = (),
    aborts: tuple[str, ...] = (),
) -> AdvanceStackDeploy:
    return AdvanceStackDeploy(
        stack=row.stack,
        number=row.number,
        version=row.version,
        status=status,
        message=message,
        failures=tuple(failures),
        aborts=aborts,
    )


def _decide_unless_blocked(state: State, row: StackDeploy, step: DeployStep) -> Decision:
    blockers = find_deploy_step_blockers(state, row)
    if blockers.aborts:
        return _make_advance_command(row, row.status, aborts=blockers.aborts)
    return Wait() if blockers else step


def _may_roll_back(state: State, row: StackDeploy) -> bool:
    return row.mode == "atomic" and find_rollback_checkpoint(state, row) is not None


def _explain_manual_interference(state: State, row: StackDeploy) -> str:
    """Return why a manual change keeps the deploy from succeeding; "" if none does."""
    for change in row.changes if row.scaled or row.overridden else ():
        if change.kind != "app" or change.change == "delete" or change.name not in (*row.scaled, *row.overridden):
            continue
        app = find_row_by_name(state, "apps", row.stack, change.name)
        if app is not None and not is_app_stopped(state, app):
            continue
        verb = "deleted" if app is None else "stopped"
        if row.has_deferred_changes and (change.change == "create" or change.is_deferred):
            return f"{change.name} was {verb} manually before it could replace the old services"
        if app is not None and is_migration(state, app):
            return f"the migration {change.name} was stopped manually"
    return ""


def _decide_after_service_failures(
    state: State, row: StackDeploy, failed: Sequence[ServiceProgress], wait: Wait | None
) -> Decision:
    failures = make_failure_records(state, failed)
    reason, checkpoint = (
        _join_failure_messages(failures) + _describe_lost_nodes(state, row),
        find_rollback_checkpoint(state, row),
    )
    if checkpoint is None or row.mode != "atomic" or _has_broken_stack(state, row, checkpoint.before, failed):
        return make_rollback_or_fail_command(state, row, reason, failures)
    if wait is not None:
        # A service that the deploy has changed may yet fail, too.
        return wait
    # A rollback would discard a setting that is one of several that the failed first deploy needs.
    if row.has_deferred_changes and not (row.source.settings and _has_only_failed_code(state, row)):
        return make_rollback_or_fail_command(state, row, reason, failures)
    message = f"{reason}; the rest of the deploy stays in place, because it has not broken a working service"
    return _make_advance_command(row, StackDeployStatus.FAILED, message, failures)


def _has_broken_stack(
    state: State, row: StackDeploy, before: ReplacedObjects, failed: Sequence[ServiceProgress]
) -> bool:
    """Return whether the `failed` services make the version `before` the deploy better than the deploy's own.

    Until the stack's files have been deployed successfully, that takes a service that has worked. A rollback would
    otherwise discard the files or the setting from which the user repairs the first deploy.
    """
    names = {each.name for each in failed}
    current = find_current_deploy(state, row.stack)
    if _has_only_failed_code(state, row) or (current is not None and _lacks_files(current.objects.rendering)):
        # A service in a crash loop may have been running at the moment at which `before` was recorded.
        earlier = [each for each in list_deploys(state, row.stack) if each.number < row.number]
        if earlier and earlier[-1].status is StackDeployStatus.FAILED:
            names -= {each.name for each in earlier[-1].failures}
        if not row.source.settings:
            names = {name for name in names if before.apps.get(name) or before.jobs.get(name)}
    return before.caused_any_failure(names)


def _has_only_failed_code(state: State, row: StackDeploy) -> bool:
    """Return whether the stack began with a failed deploy, and no deploy of code has succeeded since."""
    earlier = (each for each in list_deploys(state, row.stack) if each.number < row.number)
    return not has_deployed_code(state, row.stack) and any(each.status is StackDeployStatus.FAILED for each in earlier)


def _lacks_files(rendering: Rendering | None) -> bool:
    """Return whether all services of a version were added through settings."""
    return rendering is not None and not (rendering.source.apps or rendering.source.jobs)


def _describe_lost_nodes(state: State, row: StackDeploy) -> str:
    """Name the lost nodes that held the stack's volumes, since the deploy's code may then not be at fault."""
    lost: dict[str, list[str]] = defaultdict(list)
    for name in (name for name in list_keys(state, "volumes", row.stack) if not state.volumes[name].snapshot):
        group, node = find_volume_group(state, name), state.nodes.get(state.volumes[name].node_id or "")
        if node is not None and node.status is NodeStatus.LOST:
            lost[node.id].append(strip_namespace(name))
        elif group is not None and group.promotion is not None and group.promotion.at_s >= row.created_at_s:
            lost[group.promotion.former].append(strip_namespace(name))
    nodes = " and ".join(f"node {node_id} (with volume {', '.join(names)})" for node_id, names in sorted(lost.items()))
    return f"; the cause may be the loss of {nodes}" if lost else ""


def _make_rollback_failed_command(
    state: State, row: StackDeploy, failed: Sequence[ServiceProgress]
) -> AdvanceStackDeploy:
    failures = make_failure_records(state, failed)
    apps = (find_row_by_name(state, "apps", row.stack, each.name) for each in failed)
    is_down = any(not any(map(state.serves, state.list_app_tasks(app.name))) for app in apps)
    outcome = (
        "the previous version does not start either, so the site is down" if is_down else "the rollback has failed"
    )
    return make_rollback_or_fail_command(state, row, f"{outcome}: {_join_failure_messages(failures)}", failures)


def _format_repair_advice(state: State, row: StackDeploy) -> str:
    if advice := advise_data_rollback(state, row.stack):
        return f"If the new version has migrated the data, {advice}. Otherwise, fix the cause and deploy again"
    good = [each for each in list_deploys(state, row.stack) if each.status is StackDeployStatus.SUCCEEDED]
    retry = f", or try `hivemind rollback {row.stack} --stack --to {good[-1].number}`" if good else ""
    return (
        f"Fix the cause and deploy again{retry}. If the new version has changed the data, restore that first:"
        f" `hivemind volume snapshots VOLUME -n {row.stack}` lists the snapshots"
    )


def make_failure_records(state: State, failed: Sequence[ServiceProgress]) -> list[DeployFailure]:
    """Build records for the first few failed services. The driver later adds any missing log lines."""
    failures = []
    for each in failed[:MAX_FAILURES]:
        rollout = state.deployments.get(each.deployment_id)
        if rollout is not None and rollout.status is not DeploymentStatus.COMPLETED:
            message = f"the update of {each.name} {_OUTCOMES.get(rollout.status, 'was rolled back')}: {each.message}"
            replicas = rollout.failed_replicas
        else:
            message = f"{'job ' if each.kind == 'job' else ''}{each.name} fails: {each.message}"
            replicas = tuple(
                FailedReplica(container_id=task.id, node_id=task.node_id, message=task.message)
                for task in each.culprits[:MAX_REPLICAS]
                if task.node_id is not None
            )
        failures.append(
            DeployFailure(name=each.name, message=message, deployment_id=each.deployment_id, replicas=replicas)
        )
    return failures


def _join_failure_messages(failures: Sequence[DeployFailure]) -> str:
    return "; ".join(each.message for each in failures)

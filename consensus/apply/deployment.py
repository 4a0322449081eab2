"""Applies commands for app deployments (rollouts of a new revision).

Users create, promote and roll back deployments; the leader advances them step by step.
"""

from collections.abc import Callable

from msgspec.structs import replace

from consensus.apply import legacy_conflicts, rollout
from consensus.apply.app import (
    check_app_not_global,
    check_dependency_cycle,
    check_port_conflict,
    check_priority_class,
    check_replica_bounds,
)
from consensus.apply.deployment_hook import begin_hook, stop_hooks
from consensus.apply.draft import Draft
from consensus.apply.http_route import check_domain_port_conflict, check_route_conflict
from consensus.apply.namespace_isolation import check_cross_namespace_references, check_same_namespace
from consensus.apply.secret_version_pins import check_secrets_and_configs_exist, find_newest_versions
from consensus.apply.security_policy import check_image_policies
from consensus.apply.volume import check_volume_ownership
from consensus.commands import (
    AdvanceDeployment,
    CreateDeployment,
    DismissDeployment,
    EndStandby,
    ExecuteDeployment,
    PromoteDeployment,
    RollbackDeployment,
)
from consensus.log.feature_levels import (
    CHECKED_PENDING_DEPLOYMENTS,
    CHECKED_ROLLBACKS,
    FIELDS_SINCE,
    OBSERVED_DATABASES,
    REPEATED_ROLLBACKS,
    STORED_DECISIONS,
    WHOLE_DEPLOYS,
)
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment, DeploymentAction, DeploymentStatus
from consensus.model.event import EventType
from consensus.model.mounts import VolumeMount
from consensus.model.update_strategy import ABTesting, Canary, RollingUpdate
from consensus.outcomes import AnyOutcome, Done, Recorded, Refusal, blocked, conflict, invalid, not_found
from consensus.queries.backups.restores import is_swapping_in_restored_data
from consensus.queries.backups.wal_archives import explain_replication_slot_conflict
from consensus.queries.operations.migrations import find_lost_migration_node
from consensus.queries.operations.operation_conflicts import (
    describe_wait,
    explain_database_change_refusal,
    find_rollout_conflict,
)
from consensus.queries.security.process_engine_confinement import should_confine_workload
from consensus.queries.volumes.databases import explain_major_version_mismatch
from consensus.queries.volumes.single_writer_rule import list_single_writer_volumes

MAX_PENDING_DEPLOYMENTS = 20
"""Maximum number of pending deployments per app. Beyond that, the oldest are cancelled."""


def create(draft: Draft, command: CreateDeployment) -> AnyOutcome:
    app = draft.state.apps.get(command.app)
    if app is None:
        return not_found("app", command.app)
    change = command.change
    refusal = None
    if change.replicas is not None:
        refusal = check_app_not_global(app) or check_replica_bounds(app, change.replicas)
    if refusal is not None:
        return refusal
    if not app.confined and should_confine_workload(draft.state, draft.reach):
        app = replace(app, confined=True)
        draft.put_app(app)
    spec = change.spec
    strategy = command.strategy or (spec or app.spec).update_strategy or RollingUpdate()
    replicas = change.replicas
    if replicas is None:
        replicas = app.spec.replicas if spec is None or app.spec.is_global else spec.replicas
    base = spec or app.spec
    image, digest = (base.image, base.image_digest) if change.image is None else (change.image, change.image_digest)
    deployment = Deployment(
        id=f"deployment-{draft.generate_id()}",
        app=app.name,
        namespace=app.spec.namespace,
        change=change,
        strategy=strategy,
        image=image,
        image_digest=digest,
        replicas=replicas,
        created_at_s=draft.time_s,
        reason=command.reason,
        created_index=draft.moment_index,
        revision_at_creation=app.revision if draft.state.feature_level >= STORED_DECISIONS else 0,
        triggers=command.triggers,
    )
    draft.put_deployment(deployment)
    if command.execute:
        refusal = _validate_and_begin(draft, deployment)
        if refusal is not None and command.reason and not app.rollout:
            _store_as_failed(draft, app, deployment, refusal.message)
        elif refusal is not None:
            return refusal
    elif (refusal := _check_pending(draft, app, deployment)) is not None:
        return refusal
    else:
        _cancel_oldest_pending(draft, app)
    return Recorded(deployment_id=deployment.id, app=app.name)


def _check_pending(draft: Draft, app: App, deployment: Deployment) -> Refusal | None:
    """Return the refusal that executing the deployment would get for a reason that waiting does not remove.

    A running deployment may still replace the app's spec, so a deployment that suits the new spec is accepted.
    """
    if draft.state.feature_level < CHECKED_PENDING_DEPLOYMENTS:
        return None

    def check(base: App) -> Refusal | None:
        return _check_ab_test_replica_count(base, deployment) or _check_new_revisions(
            draft, base, _pin_newest_versions(draft, base, deployment), _check_spec_suits_app
        )

    refusal, running = check(app), draft.state.find_active_deployment(app)
    upcoming = None if running is None else draft.state.specs.get((app.name, running.new_revision))
    if refusal is None or running is None or upcoming is None:
        return refusal
    return refusal if check(replace(app, spec=replace(upcoming, replicas=running.replicas))) else None


def _store_as_failed(draft: Draft, app: App, deployment: Deployment, reason: str) -> None:
    """Mark an automatic deployment that cannot start as failed, and record its trigger so that it is not repeated."""
    draft.put_app(replace(app, failed_rollout=deployment.id, data_versions=find_newest_versions(draft.state, app.spec)))
    failed = rollout.put_deployment(
        draft, deployment, status=DeploymentStatus.FAILED, completed_at_s=draft.time_s, message=reason
    )
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_FAILED, failed)


def _cancel_oldest_pending(draft: Draft, app: App) -> None:
    waiting = [each for each in draft.state.list_deployments(app.name) if each.status is DeploymentStatus.PENDING]
    waiting.sort(key=lambda deployment: (deployment.created_index, deployment.created_at_s, deployment.id))
    for deployment in waiting[: max(0, len(waiting) - MAX_PENDING_DEPLOYMENTS)]:
        _cancel_pending(draft, deployment, f"never executed, and {MAX_PENDING_DEPLOYMENTS} newer ones wait")


def _cancel_pending(draft: Draft, deployment: Deployment, message: str) -> None:
    given_up = rollout.put_deployment(
        draft, deployment, status=DeploymentStatus.ROLLED_BACK, completed_at_s=draft.time_s, message=message
    )
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_ROLLED_BACK, given_up)


def start_pending_deployment(draft: Draft, command: ExecuteDeployment) -> AnyOutcome:
    deployment = draft.state.deployments.get(command.deployment_id)
    if deployment is None:
        return not_found("deployment", command.deployment_id)
    if deployment.status is not DeploymentStatus.PENDING:
        reason = deployment.message if deployment.started_at_s is None else "it was executed already"
        return conflict(f"deployment {deployment.id!r} is {deployment.status}: {reason}")
    return _validate_and_begin(draft, deployment) or Done()


def _validate_and_begin(draft: Draft, deployment: Deployment) -> Refusal | None:
    app = draft.state.apps.get(deployment.app)
    if app is None:
        return not_found("app", deployment.app)
    watched = draft.state.find_active_deployment(app)
    if watched is not None and not deployment.reason and rollout.is_in_monitoring_phase(draft.state, watched):
        message = f"its watch ended early for {deployment.id}"
        watched = rollout.finish(draft, app, watched, DeploymentStatus.COMPLETED, message)
        rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_COMPLETED, watched)
        app = draft.state.apps[app.name]
    if app.rollout:
        return _refuse_rollout_in_progress(draft, app)
    refusal = _check_ab_test_replica_count(app, deployment) or _check_tenant_not_suspended(draft, app)
    if refusal is not None:
        return refusal
    deployment = _pin_newest_versions(draft, app, deployment)
    if is_swapping_in_restored_data(draft.state, app.spec.namespace):
        spec = rollout.compute_target_spec(app, deployment)
        if (refusal := _check_spec(draft, app, spec) or check_image_policies(draft, spec)) is None:
            rollout.apply_spec_without_rollout(draft, app, deployment)
        return refusal
    if (refusal := _check_new_revisions(draft, app, deployment, _check_spec)) is None:
        rollout.begin_deployment(draft, app, deployment)
    return refusal


def _pin_newest_versions(draft: Draft, app: App, deployment: Deployment) -> Deployment:
    target = rollout.compute_target_spec(app, deployment)
    return replace(deployment, data_versions=find_newest_versions(draft.state, target, by_user=not deployment.reason))


def _check_new_revisions(
    draft: Draft, app: App, deployment: Deployment, check_spec: Callable[[Draft, App, AppSpec], Refusal | None]
) -> Refusal | None:
    """Return a refusal if a new revision fails `check_spec`, or cannot be rolled out with the deployment's strategy."""
    for spec in rollout.compute_new_revision_specs(app, deployment):
        if spec.mode != app.spec.mode:
            return conflict(f"mode: app {app.name!r} is {app.spec.mode}; delete it and deploy it as {spec.mode}")
        refusal = check_spec(draft, app, spec) or _check_single_volume_writer(draft, app, deployment, spec)
        refusal = refusal or check_image_policies(draft, spec, deployment.strategy)
        if refusal is not None:
            return refusal
    return None


def _check_spec(draft: Draft, app: App, spec: AppSpec) -> Refusal | None:
    """Return a refusal if `spec` is not valid for `app` in the current state."""
    return (
        _check_ownership(draft, app, spec)
        or check_secrets_and_configs_exist(draft, spec)
        or check_priority_class(draft, spec)
        or check_port_conflict(draft, spec)
        or check_domain_port_conflict(draft, spec)
        or check_route_conflict(draft, spec)
        or check_dependency_cycle(draft, spec)
        or _check_database_idle(draft, spec)
        or _check_database_compatibility(draft, spec)
    )


def _check_spec_suits_app(draft: Draft, app: App, spec: AppSpec) -> Refusal | None:
    """Run the checks of `_check_spec` that depend only on the app and its data, and not on other objects."""
    # An operation in progress may change the database's version.
    is_database_idle = _check_database_idle(draft, spec) is None
    return _check_ownership(draft, app, spec) or (
        _check_database_compatibility(draft, spec) if is_database_idle else None
    )


def _check_ownership(draft: Draft, app: App, spec: AppSpec) -> Refusal | None:
    return (
        check_same_namespace(app.name, app.spec, spec)
        or check_cross_namespace_references(draft, spec)
        or check_volume_ownership(draft, spec, max(app.spec.replicas, spec.replicas))
    )


def _check_database_idle(draft: Draft, spec: AppSpec) -> Refusal | None:
    reason = explain_database_change_refusal(draft.state, spec.name)
    reason = reason or legacy_conflicts.explain_upgrade_conflict(draft.state, spec.name)
    return blocked(reason) if reason else None


def _check_database_compatibility(draft: Draft, spec: AppSpec) -> Refusal | None:
    if draft.state.feature_level >= OBSERVED_DATABASES and (
        slots := explain_replication_slot_conflict(draft.state, spec)
    ):
        return conflict(f"command: {slots}")
    other = explain_major_version_mismatch(draft.state, spec)
    return conflict(f"image: {other}") if other else None


def _check_single_volume_writer(draft: Draft, app: App, deployment: Deployment, spec: AppSpec) -> Refusal | None:
    """Return a refusal if old and new replicas would both write to a volume that allows only one writer."""
    name = deployment.strategy.setting_that_overlaps_replicas
    if not name or not app.spec.replicas or draft.state.feature_level < FIELDS_SINCE[VolumeMount, "shared"]:
        return None
    # The canary of a global app replaces the old replica on its node.
    is_global_canary = app.spec.is_global and isinstance(deployment.strategy, Canary)
    if is_global_canary or rollout.can_update_in_place(draft.state, app.spec, spec):
        return None
    alone = list_single_writer_volumes(draft.state, app, app.spec) or list_single_writer_volumes(draft.state, app, spec)
    if not alone:
        return None
    other = "stop-first" if isinstance(deployment.strategy, RollingUpdate) else "rolling-update or simple"
    return conflict(
        f"update_strategy.{name} runs old and new replicas at the same time, and only one of app {app.name!r} may write"
        f" to volume {alone[0].name!r}: expected {other}, or shared: true where the volume is mounted"
    )


def _check_tenant_not_suspended(draft: Draft, app: App) -> Refusal | None:
    """Return a refusal if the app's tenant is suspended, because no replica would start."""
    tenant = draft.state.find_tenant(app.spec.namespace)
    return conflict(f"tenant {tenant.id!r} is suspended") if tenant is not None and tenant.suspended else None


def _check_ab_test_replica_count(app: App, deployment: Deployment) -> Refusal | None:
    """Return a refusal if the app has too few replicas for the variants of an A/B test."""
    strategy = deployment.strategy
    if not isinstance(strategy, ABTesting) or app.spec.replicas >= strategy.min_replicas:
        return None
    beside = "" if len(strategy.variants) == strategy.min_replicas else " beside the present image"
    return conflict(
        f"app {app.name!r} has {app.spec.replicas} replicas: expected at least {strategy.min_replicas},"
        f" for an A/B test of {len(strategy.variants)} variants{beside}"
    )


def _refuse_rollout_in_progress(draft: Draft, app: App) -> Refusal:
    deployment = draft.state.find_active_deployment(app)
    paused = deployment is not None and deployment.status is DeploymentStatus.PAUSED
    what = "is paused; promote it or roll it back" if paused else "goes on; wait for it or roll it back"
    return conflict(f"deployment {app.rollout!r} of app {app.name!r} {what}")


def promote(draft: Draft, command: PromoteDeployment) -> AnyOutcome:
    deployment = draft.state.deployments.get(command.deployment_id)
    if deployment is None:
        return not_found("deployment", command.deployment_id)
    if deployment.status not in (DeploymentStatus.IN_PROGRESS, DeploymentStatus.PAUSED):
        return conflict(f"deployment {deployment.id!r} is {deployment.status}: there is nothing to promote")
    if deployment.status is DeploymentStatus.IN_PROGRESS:
        if deployment.step == 0 and (claim := find_rollout_conflict(draft.state, deployment)) is not None:
            return conflict(f"deployment {deployment.id!r} is {describe_wait(claim)}: there is nothing to promote yet")
        if deployment.step == 0:
            return conflict(f"deployment {deployment.id!r} runs its pre hook: there is nothing to promote yet")
        if deployment.promoted:
            return conflict(f"deployment {deployment.id!r} is at its last step: there is nothing to promote any more")
    strategy, before = deployment.strategy, deployment.new_revisions
    if command.variant is not None:
        if not isinstance(strategy, ABTesting):
            return invalid("variant: only an ab-testing deployment has variants")
        names = [strategy.name_of(i) for i in range(len(strategy.variants))]
        if command.variant not in names:
            return invalid(f"variant: expected one of {', '.join(names)}, got {command.variant!r}")
        if deployment.step > 1:
            return conflict(f"deployment {deployment.id!r} has its winner already")
        deployment = _choose_ab_test_winner(deployment, names.index(command.variant))
    elif _awaits_manual_ab_winner(deployment):
        return invalid("variant: expected the name of the winner")
    app = draft.state.apps[deployment.app]
    if app.failed_rollout == deployment.id:
        app = replace(app, failed_rollout="")
        draft.put_app(app)
    paused = deployment.status is DeploymentStatus.PAUSED
    failing = sum(task.failing for task in draft.state.list_app_tasks(app.name) if task.wanted)
    deployment = rollout.put_deployment(
        draft,
        deployment,
        status=DeploymentStatus.IN_PROGRESS,
        # Only a paused step starts over. A running step keeps its deadline.
        step_at_s=draft.time_s if paused else deployment.step_at_s,
        approved_step=deployment.step,
        forgiven=failing if paused else deployment.forgiven,
        skipped_hooks=_list_skipped_hooks(deployment) if paused else deployment.skipped_hooks,
        message="",
    )
    if command.variant is not None:
        # The test may have been paused before its first step.
        deployment = replace(deployment, step=1)
        return _advance_to_next_step(draft, app, deployment, f"variant {command.variant} takes all", before)
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_STEP, deployment)
    return Done()


def _list_skipped_hooks(deployment: Deployment) -> tuple[str, ...]:
    """Return the hooks to skip when a paused deployment is promoted, including a failed hook that caused the pause."""
    hook = deployment.next_hook
    known = deployment.skipped_hooks
    return known if deployment.find_hook_run_id(hook) is None or hook in known else (*known, hook)


def _awaits_manual_ab_winner(deployment: Deployment) -> bool:
    strategy = deployment.strategy
    running = deployment.status is DeploymentStatus.IN_PROGRESS
    return isinstance(strategy, ABTesting) and strategy.manual and deployment.step == 1 and running


def rollback(draft: Draft, command: RollbackDeployment, *, reason: str = "rolled back by hand") -> AnyOutcome:
    deployment = draft.state.deployments.get(command.deployment_id)
    if deployment is None:
        return not_found("deployment", command.deployment_id)
    app = draft.state.apps.get(deployment.app)
    if app is None:
        return not_found("app", deployment.app)
    if deployment.status is DeploymentStatus.PENDING:
        _cancel_pending(draft, deployment, "rolled back before it was executed")
        return Done()
    if deployment.status is DeploymentStatus.ROLLING_BACK and draft.state.feature_level >= REPEATED_ROLLBACKS:
        # A failure may have started the rollback while the request was in flight.
        return Done()
    if deployment.status is DeploymentStatus.COMPLETED:
        if app.rollout:
            return _refuse_rollout_in_progress(draft, app)
        if app.revision != deployment.new_revision or deployment.old_revision == app.revision:
            return conflict(f"deployment {deployment.id!r} is not what app {app.name!r} runs now")
        if (app.name, deployment.old_revision) not in draft.state.specs:
            return conflict(f"the revision before deployment {deployment.id!r} is no longer remembered")
        refusal = _check_spec(draft, app, draft.state.specs[app.name, deployment.old_revision])
        if refusal is not None:
            return refusal
    elif deployment.status not in (DeploymentStatus.IN_PROGRESS, DeploymentStatus.PAUSED):
        return conflict(f"deployment {deployment.id!r} is {deployment.status}: there is nothing to roll back")
    elif (refusal := _check_rollback_conflicts(draft, deployment)) is not None:
        return refusal
    deployment = rollout.begin_rollback(draft, app, deployment, reason)
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_STEP, deployment)
    return Done()


def _check_rollback_conflicts(draft: Draft, deployment: Deployment) -> Refusal | None:
    """Return a refusal if a rollback needs old routes or ports that another app has taken since.

    An in-place change, which keeps the replicas, frees the old routes and ports immediately.
    """
    old = draft.state.specs[deployment.app, deployment.old_revision]
    moves = deployment.in_place and draft.state.feature_level >= WHOLE_DEPLOYS
    return check_route_conflict(draft, old) or (check_port_conflict(draft, old) if moves else None)


def dismiss_failure(draft: Draft, command: DismissDeployment) -> AnyOutcome:
    deployment = draft.state.deployments.get(command.deployment_id)
    if deployment is None:
        return not_found("deployment", command.deployment_id)
    if deployment.status is DeploymentStatus.PAUSED:
        return conflict(f"deployment {deployment.id!r} is paused; promote it or roll it back")
    if deployment.status not in (DeploymentStatus.FAILED, DeploymentStatus.ROLLING_BACK, DeploymentStatus.ROLLED_BACK):
        return conflict(f"deployment {deployment.id!r} is {deployment.status}: there is no failure to dismiss")
    app = draft.state.apps.get(deployment.app)
    if app is not None and app.failed_rollout == deployment.id:
        draft.put_app(replace(app, failed_rollout=""))
    return Done()


def advance(draft: Draft, command: AdvanceDeployment) -> AnyOutcome:
    deployment = draft.state.deployments.get(command.deployment_id)
    if deployment is None:
        return not_found("deployment", command.deployment_id)
    if deployment.version != command.version or not deployment.status.active:
        return conflict(f"deployment {deployment.id!r} has changed meanwhile")
    app, before = draft.state.apps[deployment.app], deployment.new_revisions
    match command.move:
        case DeploymentAction.STEP:
            if command.winner and command.winner not in deployment.new_revisions:
                return conflict(f"deployment {deployment.id!r} has no revision {command.winner}")
            if command.winner:
                deployment = _choose_ab_test_winner(deployment, deployment.new_revisions.index(command.winner))
            return _advance_to_next_step(draft, app, deployment, command.message, before)
        case DeploymentAction.HOOK:
            hook = deployment.next_hook
            # During a rollback, the message keeps the reason for it.
            message = deployment.message if hook == "rollback" else command.message
            deployment = rollout.put_deployment(draft, begin_hook(draft, app, deployment, hook), message=message)
            rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_STEP, deployment)
        case DeploymentAction.START:
            if (claim := find_rollout_conflict(draft.state, deployment)) is not None:
                return conflict(describe_wait(claim))
            rollout.start_first_step(draft, app, deployment)
        case DeploymentAction.PROMOTE:
            return _promote_new_spec(draft, app, deployment)
        case DeploymentAction.COMPLETE:
            deployment = rollout.finish(draft, app, deployment, DeploymentStatus.COMPLETED, command.message)
            rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_COMPLETED, deployment)
        case DeploymentAction.FAIL:
            deployment = replace(deployment, failed_replicas=command.failed_replicas)
            return _apply_failure_action(draft, app, deployment, command.message)
        case DeploymentAction.FORCE:
            rollout.put_deployment(draft, deployment, forced=True)
        case DeploymentAction.ROLLED_BACK:
            deployment = rollout.finish(draft, app, deployment, DeploymentStatus.ROLLED_BACK, command.message)
            rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_ROLLED_BACK, deployment)
    return Done()


def _choose_ab_test_winner(deployment: Deployment, number: int) -> Deployment:
    """Make the variant at index `number` the only new revision."""
    assert isinstance(deployment.strategy, ABTesting)
    variant = deployment.strategy.variants[number]
    return replace(
        deployment,
        new_revisions=(deployment.new_revisions[number],),
        image=variant.image,
        image_digest=variant.image_digest,
    )


def _advance_to_next_step(
    draft: Draft, app: App, deployment: Deployment, message: str, before: tuple[int, ...]
) -> AnyOutcome:
    """Advance to the next step, and delete the specs in `before` that the deployment no longer uses."""
    deployment = rollout.put_deployment(
        draft, deployment, step=deployment.step + 1, step_at_s=draft.time_s, message=message
    )
    draft.delete_unused_specs(app.name, set(before) - set(deployment.new_revisions))
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_STEP, deployment)
    return Done()


def _promote_new_spec(draft: Draft, app: App, deployment: Deployment) -> AnyOutcome:
    if (refusal := _check_promotion_conflicts(draft, deployment)) is not None:
        return _apply_failure_action(draft, app, deployment, refusal.message)
    deployment = rollout.promote_spec(draft, app, deployment)
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_STEP, deployment)
    return Done()


def _check_promotion_conflicts(draft: Draft, deployment: Deployment) -> Refusal | None:
    spec = draft.state.specs[deployment.app, deployment.new_revision]
    return (
        check_port_conflict(draft, spec)
        or check_route_conflict(draft, spec)
        or check_cross_namespace_references(draft, spec)
    )


def _apply_failure_action(draft: Draft, app: App, deployment: Deployment, reason: str) -> AnyOutcome:
    app = replace(app, failed_rollout=deployment.id)
    draft.put_app(app)
    if deployment.strategy.failure_action == "pause":
        failed = rollout.put_deployment(draft, deployment, status=DeploymentStatus.PAUSED, message=reason)
    elif deployment.one_shot and deployment.step and _check_promotion_conflicts(draft, deployment) is None:
        failed = _fail_one_shot_app_deployment(draft, app, deployment, reason)
    elif (
        draft.state.feature_level >= CHECKED_ROLLBACKS
        and deployment.in_place
        and deployment.promoted
        and _check_rollback_conflicts(draft, deployment) is not None
    ):
        stop_hooks(draft, deployment, reason)
        # The refusal's own message may name an app of another tenant.
        message = f"{reason}; not rolled back, because a previous port or route is no longer available"
        failed = rollout.finish(draft, app, deployment, DeploymentStatus.FAILED, message)
    else:
        failed = rollout.begin_rollback(draft, app, deployment, reason)
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_FAILED, failed)
    return Done()


def _fail_one_shot_app_deployment(draft: Draft, app: App, deployment: Deployment, reason: str) -> Deployment:
    """Fail the deployment of a one-shot app (one that runs to completion), without rolling back.

    The app keeps its replica and log, and its next start runs the new version again.
    """
    stop_hooks(draft, deployment, reason)
    if not deployment.promoted:
        deployment = rollout.promote_spec(draft, app, deployment)
    return rollout.finish(draft, draft.state.apps[app.name], deployment, DeploymentStatus.FAILED, reason)


def abort(draft: Draft, deployment_id: str, reason: str) -> AnyOutcome:
    """Roll a deployment back.

    If the deployment runs a migration on a lost node, only mark it as failed, because a rollback would run the old
    version again.
    """
    deployment = draft.state.deployments.get(deployment_id)
    app = None if deployment is None or not deployment.status.active else draft.state.apps.get(deployment.app)
    if not (deployment and app and find_lost_migration_node(draft.state, app)) or _check_promotion_conflicts(
        draft, deployment
    ):
        return rollback(draft, RollbackDeployment(deployment_id), reason=reason)
    app = replace(app, failed_rollout=deployment.id)
    draft.put_app(app)
    rollout.emit_deployment_event(
        draft, EventType.DEPLOYMENT_FAILED, _fail_one_shot_app_deployment(draft, app, deployment, reason)
    )
    return Done()


def retire_standby_replicas(draft: Draft, command: EndStandby) -> AnyOutcome:
    app = draft.state.apps.get(command.app)
    if app is None:
        return not_found("app", command.app)
    standby = app.standby
    # Standby replicas without an expiry time have been reused by a deployment in the meantime.
    if standby is not None and standby.revision == command.revision and standby.until_s is not None:
        rollout.retire_standby_replicas(draft, app)
    return Done()

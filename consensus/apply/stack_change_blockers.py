"""Determines which rollouts and migrations in progress a stack's next change must wait for or abort."""

from collections.abc import Collection, Iterator

from msgspec import Struct
from msgspec.structs import replace

from consensus.apply import legacy_conflicts
from consensus.apply.rollout import compute_target_spec, is_in_monitoring_phase
from consensus.log.feature_levels import STORED_SOURCES
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.operation import OperationStage, OperationStep
from consensus.model.stack_deploy import ObjectChange, StackDeploy, StackDeployStatus
from consensus.model.update_strategy import ABTesting
from consensus.queries.deploys.stack_deploys import (
    find_rollback_checkpoint,
    find_row_by_name,
    list_deploys,
    list_desired_replicas,
)
from consensus.queries.operations.migrations import find_lost_migration_node, list_running_migrations
from consensus.queries.operations.operation_conflicts import list_conflicting_claims
from consensus.store.state import State


class StackChangeBlockers(Struct, frozen=True):
    """The operations that prevent a stack's apps from being updated now.

    Attributes:
        awaited: descriptions of the operations that must end first.
        aborts: the ids of the rollouts to roll back.
        later_aborts: the rollouts to roll back only after the running migration, which may use their new replicas.
        has_foreign: whether a user started one of the rollouts outside of a stack deploy.
    """

    awaited: tuple[str, ...] = ()
    aborts: tuple[str, ...] = ()
    has_foreign: bool = False
    later_aborts: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.awaited or self.aborts)


def find_running_deployment(state: State, app: App) -> Deployment | None:
    """Return the deployment that is changing the app, unless it is an A/B test or is rolling back."""
    deployment = state.find_active_deployment(app)
    if deployment is None or isinstance(deployment.strategy, ABTesting):
        return None
    return None if deployment.status is DeploymentStatus.ROLLING_BACK else deployment


def find_target_spec(state: State, app: App) -> AppSpec:
    """Return the spec that the app will have after its running deployment, or else its current spec."""
    deployment = find_running_deployment(state, app)
    return app.spec if deployment is None else compute_target_spec(app, deployment)


def find_blockers(state: State, stack: str, updated: Collection[str]) -> StackChangeBlockers:
    """Return the blockers of a stack change. `updated` holds the bare names of the apps that it updates."""
    known, abortable = set[str](), set[str]()
    for row in list_deploys(state, stack):
        known.update(each.deployment_id for each in (*row.changes, *(row.rollback_changes or ())))
        # Aborting a rollback would bring back the version that it removes.
        if row.mode == "atomic" or row.source.kind != "rollback":
            abortable.update(each.deployment_id for each in row.changes if not _has_revived_down_app(state, row, each))
    awaited, aborts, has_foreign = list(_list_migrations(state, stack)), list[str](), False
    later_aborts, is_migrating = list[str](), bool(list_running_migrations(state, stack))
    for name in sorted(updated):
        app = find_row_by_name(state, "apps", stack, name)
        rollout = None if app is None else state.find_active_deployment(app)
        if rollout is None or is_in_monitoring_phase(state, rollout):
            continue
        if rollout.status is DeploymentStatus.ROLLING_BACK:
            awaited.append(f"the rollback of {name} ({rollout.id})")
            continue
        has_foreign |= not (rollout.reason or rollout.id in known)
        if rollout.status is DeploymentStatus.PAUSED or (
            rollout.id in abortable and _may_abort_rollout(state, app, rollout)
        ):
            (later_aborts if is_migrating and _has_placed_new_replicas(state, app, rollout) else aborts).append(
                rollout.id
            )
        else:
            awaited.append(f"the update of {name} ({rollout.id})")
    return StackChangeBlockers(tuple(awaited), tuple(aborts), has_foreign, tuple(later_aborts))


def find_deploy_step_blockers(state: State, row: StackDeploy) -> StackChangeBlockers:
    """Return the blockers of the next step of a deploy in progress."""
    if row.status is StackDeployStatus.ROLLING_BACK:
        checkpoint = find_rollback_checkpoint(state, row)
        replaced = {} if checkpoint is None else checkpoint.before.apps
        names = [name for name, spec in replaced.items() if spec]
    else:
        coming = (each for each in row.changes if each.is_deferred or row.status is StackDeployStatus.QUEUED)
        names = [each.name for each in coming if each.kind == "app" and each.change in ("create", "update")]
    blockers = find_blockers(state, row.stack, set(names).difference(row.overridden))
    claims = (
        list_conflicting_claims(state, OperationStep.DEPLOY, row.stack)
        if row.status is StackDeployStatus.QUEUED
        else ()
    )
    awaited = (*(each.describe_in_status(state) for each in claims), *blockers.awaited)
    return replace(blockers, awaited=tuple(dict.fromkeys(awaited)))


def _has_revived_down_app(state: State, row: StackDeploy, change: ObjectChange) -> bool:
    """Return whether the change's rollout has brought up an app that was down. An abort would stop the app again."""
    rollout = state.deployments.get(change.deployment_id)
    if state.feature_level < STORED_SOURCES or rollout is None or change.name not in row.down:
        return False
    serving = {task.revision for task in state.list_app_tasks(rollout.app) if task.serving}
    return bool(serving) and serving.issubset(rollout.new_revisions)


def _may_abort_rollout(state: State, app: App, rollout: Deployment) -> bool:
    """Return whether a rollout can be aborted.

    A promoted rollout cannot be aborted. Neither can a rollout whose pre hook or one-shot replica has started, because
    those must finish. A rollout whose migration is on a lost node can always be aborted.
    """
    if find_lost_migration_node(state, app) is not None:
        return True
    if rollout.promoted or rollout.step == 0:
        return False
    return not (rollout.one_shot and _has_placed_new_replicas(state, app, rollout))


def _has_placed_new_replicas(state: State, app: App, rollout: Deployment) -> bool:
    return any(task.node_id and task.revision in rollout.new_revisions for task in list_desired_replicas(state, app))


def _list_migrations(state: State, stack: str) -> Iterator[str]:
    """Yield a description of each running migration and hook.

    Any change must wait for them, because replacing their database would kill them.
    """
    claims = list_conflicting_claims(state, OperationStep.DEPLOY, stack)
    yield from (each.describe_in_status(state) for each in claims if each.activity is OperationStage.MIGRATION)
    yield from legacy_conflicts.describe_running_migrations(state, stack)

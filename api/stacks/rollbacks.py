"""Rolls back a stack and its stored files, to its checkpoint or to a deploy in its history.

The checkpoint records the objects that the last deploy replaced.
"""

from collections.abc import Mapping, Sequence
from functools import partial

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.check.outdated_jobs import warn_of_outdated_jobs
from api.deploy_engine.check.replacement_checks import check_replacements_can_start
from api.deploy_engine.check.revert_warnings import warn_of_lost_routes
from api.deploy_engine.check.writable_layer_data import warn_of_layer_data
from api.deploy_engine.commit.checkpoints import capture_objects_for_rollback, list_changed_names, make_checkpoint_id
from api.deploy_engine.commit.deploy_records import (
    MEMBER_KINDS,
    make_begin_deploy_command,
    make_deploy_record,
    plan_rendering_write,
)
from api.deploy_engine.commit.execution import DeployResult, describe_object_change, dry_run_plan, execute_plan
from api.deploy_engine.commit.submission import (
    SubmitOptions,
    awaits_restore,
    is_migration_running,
    must_queue_deploy,
    submit_deploy,
)
from api.deploy_engine.plan.stages import DeployPlan
from api.deploy_engine.rollback.restoring import (
    keep_rotated_secrets_and_configs,
    keep_started_services,
    omit_objects,
    plan_rollback,
)
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import Conflict
from api.resources.name_resolution import get_read_permission
from api.specs.stored_input_guard import cap_permissions_at_data_authors
from api.stacks.settings.rollback import (
    RestoredSettings,
    plan_exact_settings_restore,
    plan_failed_deploy_settings_revert,
    plan_settings_rollback,
)
from api.stacks.source.stored_files import plan_restore_files
from api.views.stack import find_stack_files_secret
from consensus.apply.stack_objects import map_stopped_replica_counts
from consensus.authorization.access import VIEW_ENV
from consensus.commands import AnyCommand, SetStackCheckpoint
from consensus.log.feature_levels import STACK_DEPLOYS, STORED_SOURCES
from consensus.model.app_spec import HOOK_LABEL
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import FailedDeploy, ReplacedObjects, StackCheckpoint
from consensus.model.stack_deploy import DeploySource, StackDeploy, StackDeployStatus
from consensus.queries.deploys.rollback_targets import would_leave_only_databases
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.stacks.stack_drift import list_stack_objects
from consensus.store.state import State


class CheckpointRollback(Struct, frozen=True):
    """A planned rollback of a stack to its checkpoint.

    Attributes:
        warnings: what the rollback cannot undo.
        files: the operations that restore the earlier files and settings.
        record: the command that stores the next checkpoint.
    """

    plan: DeployPlan
    warnings: list[str]
    files: Mapping[str, Operation]
    record: SetStackCheckpoint


async def prepare_checkpoint_rollback(
    call: Call,
    known: StackCheckpoint,
    failed: Sequence[str] | None,
    row: StackDeploy | None = None,
    *,
    keep_secrets: bool = False,
) -> CheckpointRollback:
    """Plan a rollback to a checkpoint. Raises ApiError.

    `failed` names the services that made the deploy fail, and is None if a user requests the rollback of a successful
    deploy. `row` is the deploy in progress, if any. Manual changes made during that deploy are kept.
    """
    state, stack = call.state, known.stack
    replaced = _add_last_good_one_shot_specs(state, stack, known.before)
    replaced = replaced if row is None else omit_objects(replaced, row.overridden)
    deploys = (each for each in list_deploys(state, stack) if each.checkpoint == known.id)
    if (undone := next(deploys, None) or find_current_deploy(state, stack)) is not None:
        replaced = await trio.to_thread.run_sync(keep_rotated_secrets_and_configs, state, stack, replaced, undone)
    if is_by_person := failed is None or (row is not None and row.is_queued_rollback):
        replaced = keep_started_services(state, stack, replaced)
    keep_secrets = keep_secrets or (row is not None and row.is_queued_rollback and row.source.keeps_secrets)
    if failed is None or keep_secrets:
        settings = await plan_settings_rollback(call, stack, replaced, keep_secrets=keep_secrets)
    elif is_by_person or state.feature_level < STORED_SOURCES or not isinstance(undone := row or undone, StackDeploy):
        settings = await plan_exact_settings_restore(call, stack, replaced)
    else:
        settings = await plan_failed_deploy_settings_revert(call, replaced, undone)
    if keep_secrets:
        cap_permissions_at_data_authors(call, stack, settings.objects)
    plan, warnings = await trio.to_thread.run_sync(
        partial(
            plan_rollback,
            state,
            stack,
            settings.objects,
            is_requested=failed is None,
            unsized=row.scaled if row else (),
            secrets=settings.secrets,
            keeps_secrets=keep_secrets,
        )
    )
    if is_by_person:
        check_replacements_can_start(state, stack, plan.changes)
    warnings += settings.warnings
    if failed is None:
        warnings += await trio.to_thread.run_sync(list, warn_of_lost_routes(state, stack, plan.changes))
    before = (
        capture_objects_for_rollback(state, stack, list_changed_names(plan.changes))
        if failed is None
        else known.earlier
    )
    checkpoint = None if before is None else StackCheckpoint(stack=stack, id=make_checkpoint_id(), before=before)
    # A git-deployed stack records no failure here, since its status already shows the failed pipeline run.
    if failed and not known.is_of_run:
        secret = find_stack_files_secret(state, stack)
        failure = FailedDeploy(names=list(failed), began_at_s=0.0 if secret is None else secret.updated_at_s)
        checkpoint = StackCheckpoint(
            stack=stack, id=make_checkpoint_id(), before=before or ReplacedObjects(), failure=failure
        )
    files = await plan_restore_files(call, stack, known.before.files_version, keep_secrets=keep_secrets)
    return CheckpointRollback(plan, warnings, {**files, **settings.operations}, SetStackCheckpoint(stack, checkpoint))


def _add_last_good_one_shot_specs(state: State, stack: str, before: ReplacedObjects) -> ReplacedObjects:
    """Return the rollback target `before` with the last successful spec of each failed one-shot service.

    One-shot services, such as migrations, run to completion. An earlier deploy may have left them in a failed state,
    which a rollback should not restore.
    """
    row = state.stack_states.get(stack)
    if row is None or row.baseline is None:
        return before
    unproven = set(row.baseline.completed).difference(before.completed)
    names = sorted(name for name in unproven if name not in before.apps or before.apps[name] is not None)
    apps = before.apps | {name: row.baseline.apps[name] for name in names}
    # If the stored stack definition kept the failed one-shot services, a settings change would start their dependents
    # without them.
    rendering = row.baseline.rendering if names else before.rendering
    return replace(before, apps=apps, completed=[*before.completed, *names], rendering=rendering)


async def undo_last_deploy(
    call: Call, stack: str, checkpoint: str | None, failed: list[str] | None, *, keep_secrets: bool = False
) -> DeployResult | None:
    """Roll the stack back to its checkpoint. Returns None if there is nothing to roll back. Raises ApiError."""
    known = call.state.last_deploys.get(stack)
    if (known is None or (known.has_nothing_to_roll_back and known.failure is not None)) and failed is None:
        earlier = f"`hivemind stack history {stack}` lists the deploys for --to, and " * bool(
            list_deploys(call.state, stack)
        )
        raise Conflict(
            f"stack {stack!r} has no deploy to roll back; {earlier}`hivemind app rollback` rolls back a single service"
        )
    if known is not None and checkpoint not in (None, known.id):
        raise Conflict(f"stack {stack!r} was deployed again meanwhile, so nothing is rolled back")
    is_foreign = known is not None and call.identity.run is not None and not known.is_of_run
    if known is None or is_foreign or (failed and not known.before.caused_any_failure(failed)):
        return None
    rollback = await prepare_checkpoint_rollback(call, known, failed, keep_secrets=keep_secrets)
    source = DeploySource(kind="rollback", keeps_secrets=keep_secrets)
    plan, row, record = rollback.plan, None, rollback.record
    of_layers = await warn_of_layer_data(call, plan) if failed is None else []
    if is_migration_running(plan) or (failed is None and awaits_restore(plan)):
        return replace(await _queue_rollback(call, known, rollback, source), warnings=[*of_layers, *rollback.warnings])
    records: list[AnyCommand] = [record, *plan_rendering_write(plan)]
    if plan.state.feature_level >= STACK_DEPLOYS:
        row = make_deploy_record(plan, call.author, DeploySource(), mode="immediate", warnings=tuple(rollback.warnings))
        # Only a requested rollback can be undone.
        own = "" if record.checkpoint is None or failed is not None else record.checkpoint.id
        records.append(make_begin_deploy_command(plan, replace(row, source=source, checkpoint=own)))
    call.is_recovery = failed is not None
    done = await execute_plan(call, plan.changes, rollback.files, records)
    warnings = [*of_layers, *rollback.warnings, *done.warnings, *_list_outdated_job_warnings(call, plan)]
    return DeployResult(done.objects, warnings, deploy=None if row is None else row.number)


async def _queue_rollback(
    call: Call, known: StackCheckpoint, rollback: CheckpointRollback, source: DeploySource
) -> DeployResult:
    """Queue the rollback for the leader, which plans it again once the running migration or restore ends."""
    plan = rollback.plan
    # After a restore, a queued deploy brings back the files and settings that were stored with its record.
    files = rollback.files if awaits_restore(plan) else {}
    await dry_run_plan(call, plan.changes, files, applied=False)
    row = make_deploy_record(plan, call.author, DeploySource(), mode="immediate", status=StackDeployStatus.QUEUED)
    pending = [each for each in plan.changes if each.kind in MEMBER_KINDS and each.verb != "none"]
    row = replace(row, source=source, checkpoint=known.id)
    await execute_plan(call, [], files, [make_begin_deploy_command(plan, row, pending)])
    return DeployResult(list(map(describe_object_change, plan.changes)), [], deploy=row.number)


class DeployRollback(Struct, frozen=True):
    """A rollback to the earlier deploy `row`: its plan, the settings that it restores, and its result."""

    row: StackDeploy
    plan: DeployPlan
    settings: RestoredSettings
    keeps_secrets: bool
    result: DeployResult


async def run_rollback(
    call: Call,
    row: StackDeploy,
    timeout_s: float,
    *,
    restores_added: bool = False,
    keep_secrets: bool = False,
    dry_run: bool = False,
) -> DeployRollback:
    """Roll back to a deploy in the stack's history, as an atomic deploy with the caller's permissions. Raises ApiError.

    If `restores_added` is set, services that were added or removed through the stack's settings since that deploy are
    also reverted.
    """
    state, stack = call.state, row.stack
    _check_rollback_allowed(call, row)
    cap_permissions_at_data_authors(call, stack, row.objects)

    objects = keep_started_services(state, stack, mark_newer_objects_deleted(state, stack, row.objects))
    settings = await plan_settings_rollback(
        call, stack, objects, row, restores_added=restores_added, keep_secrets=keep_secrets
    )
    if keep_secrets:
        cap_permissions_at_data_authors(call, stack, settings.objects)
    plan, warnings = await _plan_restored_objects(call, state, row, settings, keep_secrets=keep_secrets)
    files = await plan_restore_files(call, stack, row.objects.files_version, keep_secrets=keep_secrets)

    submission = SubmitOptions(atomic=True, timeout_s=timeout_s, source=_make_source(row, keep_secrets=keep_secrets))
    done = await (_dry_run_rollback if dry_run else submit_deploy)(
        call, plan, submission, {**files, **settings.operations}
    )
    warnings = [*warnings, *done.warnings, *_list_outdated_job_warnings(call, plan)]
    return DeployRollback(row, plan, settings, keep_secrets, replace(done, warnings=warnings))


def _check_rollback_allowed(call: Call, row: StackDeploy) -> None:
    call.identity.authorise_in_namespace(VIEW_ENV, row.stack)
    if would_leave_only_databases(call.state, row):
        raise Conflict(
            f"deploy {row.number} of stack {row.stack!r} had only databases, so a rollback to it would delete the other"
            f" services; `hivemind stack history {row.stack} --all` lists the later deploys"
        )


async def _plan_restored_objects(
    call: Call, state: State, row: StackDeploy, settings: RestoredSettings, *, keep_secrets: bool
) -> tuple[DeployPlan, list[str]]:
    """Return the plan that restores the objects in `settings`, and the warnings about it."""
    plan, warnings = await trio.to_thread.run_sync(
        partial(
            plan_rollback,
            state,
            row.stack,
            settings.objects,
            is_requested=True,
            # Like a deploy, this starts all services of a stopped stack.
            unsized=set(row.unsized).difference(settings.sized, map_stopped_replica_counts(state, row.stack)),
            secrets=settings.secrets,
            keeps_secrets=keep_secrets,
        )
    )
    if all(each.verb == "none" for each in plan.changes):
        warnings.append(f"no service changes: they already have the images, specs and variables of deploy {row.number}")
    return plan, [
        *await warn_of_layer_data(call, plan),
        *warnings,
        *settings.warnings,
        *await trio.to_thread.run_sync(list, warn_of_lost_routes(state, row.stack, plan.changes)),
    ]


def _make_source(row: StackDeploy, *, keep_secrets: bool) -> DeploySource:
    return DeploySource(
        kind="rollback",
        restores=row.number,
        commit=row.source.commit,
        template=row.source.template,
        keeps_secrets=keep_secrets,
    )


async def _dry_run_rollback(
    call: Call, plan: DeployPlan, submission: SubmitOptions, more: Mapping[str, Operation]
) -> DeployResult:
    await dry_run_plan(call, plan.changes, more, applied=not must_queue_deploy(plan, submission))
    return DeployResult(
        list(map(describe_object_change, plan.changes)), [each.warning for each in plan.changes if each.warning]
    )


def _list_outdated_job_warnings(call: Call, plan: DeployPlan) -> list[str]:
    may_read = call.identity.get_allowed_namespaces(get_read_permission("jobs")).holds
    return list(map(str, warn_of_outdated_jobs(plan.state, plan.stack, plan.changes, may_read)))


def mark_newer_objects_deleted(state: State, stack: str, recorded: ReplacedObjects) -> ReplacedObjects:
    """Return a deploy's recorded objects, marking objects added to the stack since then for deletion (None)."""
    objects = {field: dict(getattr(recorded, field)) for field in MEMBER_KINDS.values()}
    for kind, spec in list_stack_objects(state, stack):
        if HOOK_LABEL not in spec.labels:
            objects[MEMBER_KINDS[kind]].setdefault(strip_namespace(spec.name), None)
    return replace(recorded, **objects)

"""The steps of an atomic stack deploy that run after its submission: start, finish and roll back.

The leader decides when each step is due. Each step is one batch of Raft commands. Its last command fails unless the
deploy's version is unchanged, so a superseded deploy changes nothing. All steps raise ApiError on failure.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

import trio
from msgspec.structs import replace

from api.auth.deploy_identity import build_author_identity, build_rollback_identity
from api.auth.identity import Identity
from api.deploy_engine.commit.checkpoints import make_checkpoint, plan_checkpoint_write
from api.deploy_engine.commit.deploy_records import MEMBER_KINDS, describe_changes, plan_rendering_write
from api.deploy_engine.commit.execution import execute_plan
from api.deploy_engine.commit.submission import validate_and_split_plan
from api.deploy_engine.plan.changes import DISMISS, PlannedChange, convert_pinned_versions_for_request, to_request_spec
from api.deploy_engine.plan.pauses import select_pauses_for_rollback, select_pauses_for_run, select_suspended_jobs
from api.deploy_engine.plan.stages import DeployPlan, FirstStage, plan_adoption_stage
from api.dispatch.call import Call, SharedApiServices
from api.http.errors import Conflict
from api.http.query import Query
from api.stacks.source.stored_files import plan_restore_files
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.authorization.namespace_scope import EVERYWHERE
from consensus.commands import AdvanceStackDeploy, AnyCommand
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import ObjectChange, StackDeploy, StackDeployStatus
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.apps.dependencies import is_migration
from consensus.queries.backups.restores import was_restored_while_queued
from consensus.queries.deploys.stack_deploys import find_rollback_checkpoint, find_row_by_name
from consensus.store.state import State
from runtime.preloading import preloaded
lazy from api.deploy_engine.rollback.restoring import omit_objects, plan_object_restore
lazy from api.stacks.rollbacks import mark_newer_objects_deleted, prepare_checkpoint_rollback
lazy from api.stacks.settings.rollback import plan_exact_settings_restore, plan_settings_rollback


async def start_queued_deploy(services: SharedApiServices, row: StackDeploy) -> None:
    """Apply the first stage of a queued deploy."""
    call = _make_deploy_call(
        services, row, build_author_identity(services.deps.replica.state, row, services.deps.now_s())
    )
    if was_restored_while_queued(call.state, row):
        await _start_deploy_after_restore(call, row)
        return
    if row.is_queued_rollback:
        # This rollback was queued until the interrupted deploy's migration ended, so the migration must not run again.
        await _roll_back_to_checkpoint(call, row, StackDeployStatus.APPLYING)
        return
    plan = await trio.to_thread.run_sync(
        _plan_first_stage, call.state, row, call.identity.get_allowed_namespaces(DISMISS).holds(row.stack)
    )
    if row.adoption is None:
        now, first = await validate_and_split_plan(call, plan)
    else:
        first = plan_adoption_stage(plan)
        now = await trio.to_thread.run_sync(plan.replan, first.wanted)
    await _commit_deploy_step(call, row, plan, now, first, StackDeployStatus.APPLYING)


@preloaded
async def _start_deploy_after_restore(call: Call, row: StackDeploy) -> None:
    """Start a deploy that was queued behind a restore.

    The restore has replaced all objects, secrets and files since the request, so everything is deployed, not only the
    objects that differed at the time of the request.
    """
    state, stack = call.state, row.stack
    objects = omit_objects(mark_newer_objects_deleted(state, stack, row.objects), row.overridden)
    # A deploy that recorded no settings keeps the domains and the added services from the restore.
    settings = await (plan_exact_settings_restore if objects.settings_version else plan_settings_rollback)(
        call, stack, objects
    )
    objects = settings.objects
    apps = {name: spec and convert_pinned_versions_for_request(state, spec) for name, spec in objects.apps.items()}
    repeated = frozenset(each.name for each in row.changes if (each.kind, each.change) == ("job", "create"))
    make_plan = partial(plan_object_restore, state, stack, replace(objects, apps=apps), pins=True, repeated=repeated)
    plan = await trio.to_thread.run_sync(
        partial(
            make_plan, unsized=row.unsized, paused=_select_pauses(state, row), completed=frozenset(objects.completed)
        )
    )
    now, first = await validate_and_split_plan(call, plan)
    record = partial(make_checkpoint, state, stack, now, first=first, is_of_run=bool(row.source.run_id), has_more=True)
    checkpoint = await trio.to_thread.run_sync(record) if row.checkpoint else None
    records: list[AnyCommand] = [
        *plan_checkpoint_write(state, stack, checkpoint and replace(checkpoint, id=row.checkpoint))
    ]
    applied = await trio.to_thread.run_sync(describe_changes, state, plan.changes, first.deferred if first else ())
    files = {**await plan_restore_files(call, stack, row.objects.files_version), **settings.operations}
    records += plan_rendering_write(plan, first)
    await execute_plan(
        call, now, files, [*records, _make_advance_deploy_command(row, StackDeployStatus.APPLYING, plan, applied)]
    )


async def finish_deploy(services: SharedApiServices, row: StackDeploy) -> None:
    """Apply the last stage of a deploy: delete the old services, and move their ports and domains to the new ones."""
    call = _make_deploy_call(
        services, row, build_author_identity(services.deps.replica.state, row, services.deps.now_s())
    )
    plan = await trio.to_thread.run_sync(_plan_last_stage, call.state, row)
    await _commit_deploy_step(call, row, plan, plan.changes, None, StackDeployStatus.FINISHING)


async def roll_back(services: SharedApiServices, row: StackDeploy) -> None:
    """Roll back a failed deploy: restore the objects replaced by it and by any deploys that it superseded."""
    call = _make_deploy_call(services, row, build_rollback_identity(services.deps.replica.state, row))
    call.is_recovery = True
    await _roll_back_to_checkpoint(call, row, StackDeployStatus.ROLLING_BACK)


@preloaded
async def _roll_back_to_checkpoint(call: Call, row: StackDeploy, status: StackDeployStatus) -> None:
    known = find_rollback_checkpoint(call.state, row)
    if known is None:
        raise Conflict("the previous version is no longer on record")
    rollback = await prepare_checkpoint_rollback(call, known, [each.name for each in row.failures], row)
    applied = await trio.to_thread.run_sync(describe_changes, rollback.plan.state, rollback.plan.changes)
    step = _make_advance_deploy_command(row, status, rollback.plan, applied, rollback.warnings)
    await execute_plan(
        call, rollback.plan.changes, rollback.files, [rollback.record, *plan_rendering_write(rollback.plan), step]
    )


def _select_desired_objects(row: StackDeploy, changes: Iterable[ObjectChange]) -> ReplacedObjects:
    """Return the desired state of the objects in `changes`, omitting objects that were changed manually."""
    objects: dict[str, dict[str, Any]] = {field: {} for field in MEMBER_KINDS.values()}
    for each in changes:
        if (field := MEMBER_KINDS.get(each.kind)) is not None:
            objects[field][each.name] = getattr(row.objects, field).get(each.name)
    return omit_objects(replace(row.objects, **objects), row.overridden)


def _select_pauses(state: State, row: StackDeploy) -> frozenset[str]:
    """Return the services that a queued deploy leaves paused, including those that were paused while it waited."""
    if row.source.kind == "rollback":
        return select_pauses_for_rollback(state, row.stack, is_requested=True, scaled=row.scaled)
    paused = select_pauses_for_run(state, row.stack, row.source.run_id, row.objects.rendering)
    return paused | select_suspended_jobs(state, row.stack, row.scaled)


def _plan_first_stage(state: State, row: StackDeploy, dismisses: bool) -> DeployPlan:
    objects = _select_desired_objects(row, (each for each in row.changes if each.change != "none"))
    # As in the request, mounts without a version get the newest one.
    apps = {
        name: spec
        and secret_and_config_usage.transform_secret_and_config_mounts(spec, lambda _, mount: replace(mount, pinned=0))
        for name, spec in objects.apps.items()
    }
    # Users scale a hung migration to zero to unblock the queued deploy, which must still run its own migration.
    scaled = {
        name
        for name in row.scaled
        if (app := find_row_by_name(state, "apps", row.stack, name)) and not is_migration(state, app)
    }
    for name in scaled & apps.keys():
        if (spec := apps[name]) is not None:
            apps[name] = replace(
                spec, replicas=find_target_spec(state, find_row_by_name(state, "apps", row.stack, name)).replicas
            )
    return plan_object_restore(
        state,
        row.stack,
        replace(objects, apps=apps),
        dismisses=dismisses,
        starts=row.source.kind not in ("rollback", "upgrade") and not row.source.settings,
        paused=_select_pauses(state, row),
        restarts=frozenset(each.name for each in row.changes if each.change == "restart"),
        repeated=frozenset(each.name for each in row.changes if (each.kind, each.change) == ("job", "create")),
        unsized=set(row.unsized) - scaled,
        completed=frozenset(objects.completed),
    )


def _plan_last_stage(state: State, row: StackDeploy) -> DeployPlan:
    deferred = [each for each in row.changes if each.is_deferred]
    objects = _select_desired_objects(row, (each for each in deferred if each.change == "delete"))
    apps = dict(objects.apps)
    for name in (each.name for each in deferred if each.kind == "app" and each.change != "delete"):
        wanted, app = row.objects.apps.get(name), find_row_by_name(state, "apps", row.stack, name)
        if wanted is not None and app is not None:
            # Only routes and ports are deferred, so manual changes to other fields are kept.
            running = to_request_spec(state, find_target_spec(state, app))
            apps[name] = replace(running, routes=wanted.routes, ports=wanted.ports)
    return plan_object_restore(state, row.stack, replace(objects, apps=apps), pins=True)


async def _commit_deploy_step(
    call: Call,
    row: StackDeploy,
    plan: DeployPlan,
    now: Sequence[PlannedChange],
    first: FirstStage | None,
    status: StackDeployStatus,
) -> None:
    state = plan.state
    records: list[AnyCommand] = []
    if (known := find_rollback_checkpoint(state, row)) is not None:
        extend = partial(make_checkpoint, state, row.stack, now, first=first, is_of_run=known.is_of_run, extends=True)
        records += plan_checkpoint_write(state, row.stack, await trio.to_thread.run_sync(extend))
    applied = await trio.to_thread.run_sync(describe_changes, state, plan.changes, first.deferred if first else ())
    await execute_plan(
        call,
        now,
        {},
        [*records, *plan_rendering_write(plan, first), _make_advance_deploy_command(row, status, plan, applied)],
    )


def _make_advance_deploy_command(
    row: StackDeploy,
    status: StackDeployStatus,
    plan: DeployPlan,
    applied: tuple[ObjectChange, ...],
    warnings: Sequence[str] = (),
) -> AdvanceStackDeploy:
    return AdvanceStackDeploy(
        stack=row.stack,
        number=row.number,
        version=row.version,
        status=status,
        applied=applied,
        warnings=tuple(warnings),
        completed=tuple(sorted(plan.wanted.completed)),
    )


def _make_deploy_call(services: SharedApiServices, row: StackDeploy, identity: Identity) -> Call:
    return make_synthetic_stack_request(services, row.stack, f"deploys/{row.number}", identity)


def make_synthetic_stack_request(services: SharedApiServices, stack: str, subject: str, identity: Identity) -> Call:
    """Build the synthetic API request under which a deploy step is admitted and audited.

    `subject` is a path relative to the stack's path.
    """
    match = services.table.find("PUT", f"/stacks/{stack}")
    assert match is not None

    async def read_body() -> bytes:
        return b""

    return Call(
        services=services,
        route=match[0],
        path=match[1],
        target=f"/stacks/{stack}/{subject}",
        address="",
        query=Query([]),
        headers={},
        identity=identity,
        names=None,
        reach=EVERYWHERE,
        still_allowed=lambda: True,
        read_body=read_body,
    )

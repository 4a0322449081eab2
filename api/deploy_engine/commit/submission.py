"""Submits a stack deploy: commits its first changes together with its checkpoint and its deploy record.

The leader does the rest: see `hivemind.orchestrator.stacks.stack_deploys`.
"""

import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.check.replacement_checks import check_replacements_can_start, explain_unschedulable_replacement
from api.deploy_engine.commit.checkpoints import (
    deploys_first_code,
    make_adoption_checkpoint,
    make_checkpoint,
    make_checkpoint_id,
    plan_checkpoint_write,
)
from api.deploy_engine.commit.deploy_records import (
    MEMBER_KINDS,
    make_begin_deploy_command,
    make_deploy_record,
    plan_rendering_write,
)
from api.deploy_engine.commit.execution import (
    DeployedObject,
    DeployResult,
    describe_object_change,
    dry_run_plan,
    execute_plan,
)
from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.plan.stages import DeployPlan, FirstStage, Stage, plan_first_stage
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    Overtaken,
    PermissionDenied,
    require_feature_level,
    to_api_error,
)
from consensus.apply.stack_change_blockers import StackChangeBlockers, find_blockers
from consensus.commands import AdvanceStackDeploy, AnyCommand, SetStackCheckpoint
from consensus.log.feature_levels import STACK_DEPLOYS
from consensus.model.compose_adoption import Adoption
from consensus.model.operation import OperationStage, OperationStep
from consensus.model.stack_checkpoint import StackCheckpoint
from consensus.model.stack_deploy import DeployMode, DeploySource, StackDeploy, StackDeployStatus
from consensus.queries.deploys.stack_deploys import (
    find_deploy_in_progress,
    find_newest_deploy,
    find_rollback_checkpoint,
    find_row_by_name,
    list_deploys,
)
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import has_deployed_code
from consensus.queries.operations.operation_conflicts import list_conflicting_claims
from consensus.store import secondary_indexes
from consensus.store.state import State

_OBJECT_TABLES = ("apps", "jobs", "volumes", "secrets", "config_files", "network_policies")
MAX_PLAN_ATTEMPTS = 5


class SubmitOptions(Struct, frozen=True, kw_only=True):
    """The options for submitting a stack deploy.

    Attributes:
        content: the request's content, which is used to match a last stage with its first stage.
        is_recorded: whether the change is a deploy in its own right, rather than a step such as a Helm hook.
        is_chart: whether a pipeline run deploys a Helm chart's objects. Such a deploy is atomic, but has no stages and
            cannot be queued, because the hooks that follow it expect the final objects.
        follows_hooks: whether Helm hooks, which a dry run skips, may first create things that the objects need.
        adoption: the running Compose project that the deploy takes over. The deploy is queued until the data is copied.
        follows: if the desired objects were derived from the running ones, the number of the newest deploy at that
            time.
        records: further commands to commit with the deploy, which are no change of the stack by themselves.
    """

    atomic: bool = False
    stage: Stage | None = None
    timeout_s: float = 0.0
    source: DeploySource = DeploySource()
    content: object = None
    is_recorded: bool = True
    is_chart: bool = False
    follows_hooks: bool = False
    adoption: Adoption | None = None
    follows: int | None = None
    records: Sequence[AnyCommand] = ()

    @property
    def mode(self) -> DeployMode:
        return "atomic" if self.atomic or self.is_chart else "immediate" if self.stage is None else "staged"

    @property
    def has_stages(self) -> bool:
        return self.atomic or self.stage == "first"

    def check(self, state: State) -> None:
        """Validate the options. Raises `InvalidRequest`, or `Conflict` if a node is too old for an atomic deploy."""
        if self.atomic and self.stage is not None:
            raise InvalidRequest("stage: expected none with `atomic`, for which the cluster applies the stages")
        if self.atomic:
            require_feature_level(state.feature_level, STACK_DEPLOYS)


UNRECORDED, CHART = SubmitOptions(is_recorded=False), SubmitOptions(is_chart=True)


async def retry_on_stack_change[T](call: Call, stack: str, attempt: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `attempt`, retrying if it is rejected after a concurrent change to the stack."""
    for _ in range(MAX_PLAN_ATTEMPTS):
        seen, warnings = _make_stack_change_marker(call.state, stack), list(call.image_warnings)
        try:
            return await attempt()
        except Exception as error:
            failure = to_api_error(error)
            if isinstance(failure, Overtaken) and call.decision is not None:
                # The whole handler must run again, because the inputs of `attempt` may be outdated, too.
                raise
            if not isinstance(failure, Conflict | NotFound) or _make_stack_change_marker(call.state, stack) == seen:
                raise failure from error
        call.image_warnings[:] = warnings
    raise Overtaken(f"another deploy of stack {stack!r} has changed it meanwhile")


def _make_stack_change_marker(state: State, stack: str) -> tuple[StackDeploy | None, set[str], list[object]]:
    """Return a value that changes whenever the stack does: its newest deploy, its rollouts and its objects' keys.

    Rollouts are included because the leader also starts them without a deploy.
    """
    apps = (state.apps[name] for name in state.changing_apps)
    rollouts = {app.rollout for app in apps if app.rollout and app.spec.namespace == stack}
    keys: list[object] = [
        state.get_indexed_keys(secondary_indexes.IN_NAMESPACE[table], stack) for table in _OBJECT_TABLES
    ]
    return find_newest_deploy(state, stack), rollouts, keys


def find_resumable_deploy(call: Call, stack: str, submission: SubmitOptions) -> DeployResult | None:
    """Return the deploy that an earlier attempt of this pipeline run submitted, so that no migration runs twice."""
    run = call.identity.run
    rows = list_deploys(call.state, stack) if run is not None and submission.atomic else ()
    row = next((each for each in rows if run and each.source.run_id == run.id and each.mode == "atomic"), None)
    if row is None:
        return None
    objects = [
        DeployedObject(kind=each.kind, name=each.name, change=each.change, deployment_id=each.deployment_id or None)
        for each in row.changes
    ]
    return DeployResult(objects, [], checkpoint=row.checkpoint or None, deploy=row.number)


def must_queue_deploy(plan: DeployPlan, submission: SubmitOptions) -> bool:
    """Return whether the deploy must be queued behind earlier operations.

    If a user's own rollout is in the way, the cluster rejects the deploy instead.
    """
    if _can_queue_deploy(plan, submission) and awaits_restore(plan):
        return True
    blockers = (
        _find_deploy_blockers(plan)
        if submission.atomic or (_can_queue_deploy(plan, submission) and is_migration_running(plan))
        else StackChangeBlockers()
    )
    return bool(blockers) and not blockers.has_foreign


def _can_queue_deploy(plan: DeployPlan, submission: SubmitOptions) -> bool:
    """Return whether the deploy may be queued.

    Staged deploys and Helm charts may not be, because their client or hooks expect the objects to exist on submission.
    """
    is_whole = submission.is_recorded and submission.stage is None and not submission.is_chart
    return is_whole and plan.state.feature_level >= STACK_DEPLOYS


def awaits_restore(plan: DeployPlan) -> bool:
    claims = list_conflicting_claims(plan.state, OperationStep.DEPLOY, plan.stack)
    return any(each.activity in (OperationStage.RESTORE_FETCH, OperationStage.RESTORE_START) for each in claims)


def is_migration_running(plan: DeployPlan) -> bool:
    """Return whether a migration is running, in which case even an immediate deploy or rollback is queued."""
    return any(
        each.activity is OperationStage.MIGRATION
        for each in list_conflicting_claims(plan.state, OperationStep.DEPLOY, plan.stack)
    )


def _find_deploy_blockers(plan: DeployPlan) -> StackChangeBlockers:
    changes = [each for each in plan.changes if each.kind in ("app", "job") and each.operation is not None]
    updated = [each.name for each in changes if each.verb == "update"]
    return find_blockers(plan.state, plan.stack, updated) if changes else StackChangeBlockers()


async def validate_and_split_plan(
    call: Call, plan: DeployPlan, *, has_stages: bool = True
) -> tuple[list[PlannedChange], FirstStage | None]:
    """Validate the whole plan. Return the changes to make now, and the first stage if the deploy is split."""
    now, first = await _split_stages(call, plan) if has_stages else (plan.changes, None)
    check_replacements_can_start(plan.state, plan.stack, now)
    return now, first


async def check_service_replacements(call: Call, plan: DeployPlan, submission: SubmitOptions) -> list[str]:
    """In a dry run, check whether the deploy would stop a service whose replacement cannot start.

    Raises `Conflict` or returns warnings. A dry run without stages, as in `stack diff`, may precede either kind of
    deploy.
    """
    if (reason := explain_unschedulable_replacement(plan.state, plan.stack, plan.changes)) is None:
        return []
    if must_queue_deploy(plan, submission):
        return [f"the deploy may fail when its turn comes: {reason}"]
    await validate_and_split_plan(call, plan)
    return [] if submission.has_stages else [f"a deploy that is not atomic, as with --detach, is refused: {reason}"]


async def _split_stages(call: Call, plan: DeployPlan) -> tuple[list[PlannedChange], FirstStage | None]:
    first = await trio.to_thread.run_sync(plan_first_stage, plan.state, plan.stack, plan.wanted, plan.changes)
    if first is None:
        return plan.changes, None
    await dry_run_plan(call, plan.changes)
    early = await trio.to_thread.run_sync(plan.replan, first.wanted)
    try:
        await dry_run_plan(call, early)
    except* Conflict, InvalidRequest, PermissionDenied:
        # The old and new objects cannot coexist, for example because of a quota, so deploy in one stage.
        first = None
    return (plan.changes if first is None else early), first


async def submit_deploy(
    call: Call, plan: DeployPlan, submission: SubmitOptions, more: Mapping[str, Operation]
) -> DeployResult:
    """Commit the changes that a stack deploy makes immediately. If this raises `ApiError`, nothing has changed."""
    state, stack, first = plan.state, plan.stack, None
    is_recorded = submission.is_recorded and state.feature_level >= STACK_DEPLOYS
    if is_recorded and submission.stage == "last":
        _refuse_superseded_last_stage(call, plan, submission)
    if is_queued := submission.adoption is not None or must_queue_deploy(plan, submission):
        # The state machine's rejections are known only after the rollouts have ended. An adoption has none to wait for.
        await dry_run_plan(call, plan.changes, more, applied=submission.adoption is not None)
        now = [each for each in plan.changes if each.kind not in MEMBER_KINDS or each.verb == "none"]
        pending = [each for each in plan.changes if each.kind in MEMBER_KINDS and each.verb != "none"]
    else:
        now, first = await validate_and_split_plan(call, plan, has_stages=submission.has_stages)
        pending = [] if first is None else first.deferred
    records: list[AnyCommand]
    if submission.adoption is None and (
        deploys_first_code(plan) or (submission.atomic and _is_first_deploy_open(plan))
    ):
        checkpoint, records = None, [SetStackCheckpoint(stack, None)] if stack in state.last_deploys else []
    else:
        record = partial(_make_checkpoint, call, plan, submission, now, first, is_queued=is_queued)
        checkpoint = await trio.to_thread.run_sync(record)
        records = [*plan_checkpoint_write(state, stack, checkpoint)]
    deferred, number = [] if first is None else first.deferred, None
    needs_row = _needs_deploy_record(plan, submission, more)
    if is_recorded and not is_queued and (needs_row or plan.wanted.rendering != find_rendering(state, stack)):
        records += plan_rendering_write(plan, first)
    resumed = find_deploy_in_progress(state, stack) if submission.stage == "last" else None
    if is_recorded and resumed is not None and resumed.fingerprint == _hash_request_content(call, submission):
        row = await trio.to_thread.run_sync(make_deploy_record, plan, call.author, submission.source)
        step = partial(AdvanceStackDeploy, stack=stack, number=resumed.number, version=resumed.version)
        records.append(step(status=StackDeployStatus.FINISHING, applied=row.changes))
        number = resumed.number
    elif is_recorded and needs_row:
        describe = partial(
            make_deploy_record,
            plan,
            call.author,
            submission.source,
            deferred=deferred,
            status=StackDeployStatus.QUEUED if is_queued else StackDeployStatus.APPLYING,
            mode=submission.mode,
            checkpoint="" if checkpoint is None else checkpoint.id,
            fingerprint=_hash_request_content(call, submission) if submission.stage else "",
            timeout_s=submission.timeout_s,
            adoption=submission.adoption,
        )
        row = await trio.to_thread.run_sync(describe)
        records.append(make_begin_deploy_command(plan, row, pending))
        number = row.number
    done = await execute_plan(call, now, more, [*records, *submission.records])
    removals = _warn_of_serving_app_removals(plan) if is_recorded and submission.mode == "immediate" else []
    if is_recorded and not is_queued and awaits_restore(plan):
        removals.append(f"this deploy cannot wait for the restore of stack {stack}, which may replace its result")
    return DeployResult(
        objects=[*done.objects, *map(describe_object_change, pending if is_queued else ())],
        warnings=[*done.warnings, *removals],
        deferred=[describe_object_change(each) for each in deferred],
        checkpoint=None if checkpoint is None else checkpoint.id,
        deploy=number,
    )


def _make_checkpoint(
    call: Call,
    plan: DeployPlan,
    submission: SubmitOptions,
    now: Sequence[PlannedChange],
    first: FirstStage | None,
    *,
    is_queued: bool,
) -> StackCheckpoint | None:
    if submission.adoption is not None:
        return make_adoption_checkpoint(plan)
    state, stack, is_of_run = plan.state, plan.stack, call.identity.run is not None
    known, is_last = state.last_deploys.get(stack), submission.stage == "last"
    is_deploy = submission.is_recorded and not is_last and state.feature_level >= STACK_DEPLOYS
    inherits = is_deploy and _inherits_rollback_target(plan, is_queued=is_queued)
    extends = inherits or (is_last and known is not None and known.is_open)
    found = make_checkpoint(state, stack, now, first=first, is_of_run=is_of_run, extends=extends, has_more=is_queued)
    # With a new id, the client of the superseded deploy cannot roll this one back.
    return replace(found, id=make_checkpoint_id(), is_of_run=is_of_run) if found is not None and inherits else found


def _is_first_deploy_open(plan: DeployPlan) -> bool:
    """Return whether the stack's first deploy is atomic and unproven, so that its successor has no previous version."""
    first = find_deploy_in_progress(plan.state, plan.stack)
    if first is None or first.checkpoint or first.mode != "atomic" or first.status is StackDeployStatus.FINISHING:
        return False
    # Any later deploy that changes a service has a checkpoint.
    return any(each.kind == "app" and each.change in ("create", "update") for each in first.changes) and (
        not has_deployed_code(plan.state, plan.stack)
    )


def _inherits_rollback_target(plan: DeployPlan, *, is_queued: bool) -> bool:
    """Return whether an earlier deploy is unfinished, so that this deploy must take over its rollback target."""
    known, previous = plan.state.last_deploys.get(plan.stack), find_deploy_in_progress(plan.state, plan.stack)
    if known is not None and known.is_open:
        return True  # Also after a first stage from before the upgrade, which has no row.
    if previous is None or find_rollback_checkpoint(plan.state, previous) is None:
        return False
    # A deploy that has applied everything counts as the previous version, unless this deploy aborts its rollouts. An
    # atomic deploy counts only from its last stage, when its services have been seen serving.
    is_unproven = previous.mode == "atomic" and previous.status is not StackDeployStatus.FINISHING
    blockers = _find_deploy_blockers(plan) if is_queued else StackChangeBlockers()
    return is_unproven or previous.status is StackDeployStatus.QUEUED or bool(blockers.aborts or blockers.later_aborts)


def _has_changes(plan: DeployPlan) -> bool:
    return any(each.operation is not None for each in plan.changes)


def _needs_deploy_record(plan: DeployPlan, submission: SubmitOptions, more: Mapping[str, Operation]) -> bool:
    """Return whether the request needs a record in the deploy history.

    A non-atomic deploy that only repeats the last one needs none, unless the last files were rolled back.
    """
    if submission.mode == "atomic" or _has_changes(plan) or must_queue_deploy(plan, submission):
        return True
    newest = find_newest_deploy(plan.state, plan.stack)
    is_settled = newest is None or newest.status is StackDeployStatus.SUCCEEDED or _is_deploy_only_monitoring(newest)
    of_files = [row for row in list_deploys(plan.state, plan.stack) if not row.source.settings]
    ends_rollback = bool(of_files) and of_files[-1].status is StackDeployStatus.ROLLED_BACK
    return submission.stage != "last" and (bool(more) or not is_settled or ends_rollback)


def _is_deploy_only_monitoring(row: StackDeploy) -> bool:
    return row.status is StackDeployStatus.APPLYING and row.mode != "atomic" and not row.has_deferred_changes


def _hash_request_content(call: Call, submission: SubmitOptions) -> str:
    # Keyed, because the content has secrets.
    content = msgspec.json.encode(submission.content, order="sorted")
    return hashlib.blake2b(content, digest_size=12, key=call.deps.fingerprint_key()).hexdigest()


def _refuse_superseded_last_stage(call: Call, plan: DeployPlan, submission: SubmitOptions) -> None:
    """Raise `Conflict` if a last stage arrives after its first stage was superseded or rolled back.

    A last stage contains the whole project again, so it would undo any deploy that followed its first stage.
    """
    newest = find_newest_deploy(plan.state, plan.stack)
    if newest is None or not _has_changes(plan):
        return
    if newest.fingerprint != _hash_request_content(call, submission):
        raise Conflict(
            f"stage: the newest deploy of stack {plan.stack!r}, number {newest.number} by {newest.author.username}, is"
            " not the first stage of this request, so this one is superseded"
        )
    if newest.status in (StackDeployStatus.ROLLING_BACK, StackDeployStatus.ROLLED_BACK):
        raise Conflict(f"stage: deploy {newest.number} of stack {plan.stack!r} was rolled back: {newest.message}")


def _warn_of_serving_app_removals(plan: DeployPlan) -> list[str]:
    state = plan.state
    names = (each.name for each in plan.changes if (each.kind, each.verb) == ("app", "delete"))
    serving = sorted(
        name
        for name in names
        if any(map(state.serves, state.list_app_tasks(find_row_by_name(state, "apps", plan.stack, name).name)))
    )
    return [
        f"{name} was serving, and is deleted without waiting for the other services; with --atomic (`atomic` in the"
        " API), it stays until they are healthy, and a failed deploy is rolled back"
        for name in serving
    ]

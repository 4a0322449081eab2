"""API views of stack deploys, with their author, changes, progress and result."""

from collections.abc import Sequence

from msgspec import Struct

from api.interfaces.next_step import NextStep
from api.views.container import format_optional_time
from api.views.deploy_steps import StackDeployStep, list_deploy_steps
from api.views.deployment import FailedReplicaItem, deployment_message, describe_failed_replicas
from api.views.service_progress import summarize_service_progress
from api.views.stack_failure_cause import (
    StackFailureCause,
    advise_on_database_errors_in_logs,
    describe_deploy_failure_cause,
)
from api.views.struct_fields import extract_struct_fields
from consensus.apply.stack_change_blockers import find_deploy_step_blockers
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import STACK_STATES
from consensus.model.compose_adoption import Adoption, AdoptionStage
from consensus.model.stack_deploy import (
    MigrationStatus,
    ObjectChange,
    SourceKind,
    StackDeploy,
    StackDeployStatus,
)
from consensus.queries.deploys.legacy_state_inference import infer_current_deploy
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.stacks.deploy_progress import ServiceProgress, ServiceState, measure_service_progress
from consensus.queries.volumes.adoptions import describe_awaited_step
from consensus.store.state import State

_MAX_LISTED_NAMES = 3


class StackDeploySummary(Struct, frozen=True, kw_only=True):
    """The status of a stack deploy.

    Attributes:
        number: the deploy's sequence number within the stack, starting at 1.
        message: what the deploy is waiting for, or why it failed and what to do.
    """

    number: int
    status: StackDeployStatus
    message: str


class StackDeploySource(Struct, frozen=True, kw_only=True):
    """The origin of the version that a deploy applies.

    Attributes:
        run_id: the run of the stack's pipeline that submitted the deploy.
        rollback_to: for a rollback, the number of the deploy that it restores. Null if it undoes the previous deploy.
        settings: the settings that the deploy changes, such as ``variable DEBUG``. A deploy that changes settings
            reuses the running code.
    """

    kind: SourceKind
    commit: str | None
    run_id: str | None
    template: str | None
    rollback_to: int | None
    settings: list[str] = []


class StackDeployChange(Struct, frozen=True, kw_only=True):
    """A deploy's change to one object: create, update, start, restart, delete or none.

    Attributes:
        deferred: whether all or part of the change waits until the services are healthy.
        fields: the names of the changed fields of an app or job.
    """

    kind: str
    name: str
    change: str
    deferred: bool
    deployment_id: str | None
    image: str | None
    fields: list[str]


class StackDeployItem(StackDeploySummary, frozen=True, kw_only=True):
    """A deploy in the history of a stack.

    Attributes:
        atomic: whether the cluster rolls it back if it fails.
        current: whether it is the newest successful deploy, and no restore has replaced it.
        warnings: the changes that a rollback could not undo, and the manual changes that were preserved.
    """

    is_final: bool
    atomic: bool
    current: bool
    author: str
    created_at: str
    finished_at: str | None
    superseded_by: int | None
    source: StackDeploySource
    changes: list[StackDeployChange]
    warnings: list[str]


class StackDeployService(Struct, frozen=True, kw_only=True):
    """An app or job that a deploy in progress is waiting for.

    `ready` of its `wanted` replicas are serving or have completed. `summary` is a sentence on its progress.
    """

    kind: str
    name: str
    state: ServiceState
    ready: int
    wanted: int
    message: str
    deployment_id: str | None
    summary: str = ""


class StackDeployFailure(Struct, frozen=True, kw_only=True):
    """An app or job that made a deploy or its rollback fail.

    Attributes:
        advice: a command that will probably fix the failure, if the logs show that a database is missing.
    """

    name: str
    message: str
    deployment_id: str | None
    failed_replicas: list[FailedReplicaItem]
    advice: str = ""


class StackDeployAdoption(Struct, frozen=True, kw_only=True):
    """The progress of adopting a running Compose project on `node_id`.

    `copied_bytes` of about `total_bytes` have been copied.
    """

    node_id: str
    stage: AdoptionStage
    copied_bytes: int
    total_bytes: int


class StackDeployMigration(Struct, frozen=True, kw_only=True):
    """A migration run by a deploy. Its status is `unknown` if it was stopped early, or its node is lost."""

    name: str
    status: MigrationStatus


class StackDeployDetail(StackDeployItem, frozen=True, kw_only=True):
    """A stack deploy with its progress.

    Attributes:
        services: the current progress of each service; empty once the deploy has ended.
        rollback_changes: the changes made by its automatic rollback.
        adoption: null unless the deploy takes over a running compose project.
        migrations: empty for a deploy that has failed before the upgrade to version 0.7.0.
        cause: the root cause of its failure; null unless it has failed or is being rolled back.
        outage: why the site is not running although the deploy has succeeded; otherwise empty.
        next_steps: the steps that lead to a healthy stack, in order. Like `outage`, they describe the present, so only
            the stack's newest deploy has them, once it has ended.
    """

    services: list[StackDeployService]
    failures: list[StackDeployFailure]
    rollback_changes: list[StackDeployChange]
    adoption: StackDeployAdoption | None = None
    migrations: list[StackDeployMigration] = []
    cause: StackFailureCause | None = None
    outage: str = ""
    next_steps: list[NextStep] = []
    steps: list[StackDeployStep] = []


def summarise_newest_deploy(state: State, stack: str, now_s: float, watch_s: float) -> StackDeploySummary | None:
    row = find_newest_deploy(state, stack)
    if row is None:
        return None
    message = _describe_deploy_status(state, row, measure_service_progress(state, row, now_s, watch_s))
    return StackDeploySummary(number=row.number, status=row.status, message=message)


def make_stack_deploy_item(state: State, row: StackDeploy, now_s: float, watch_s: float) -> StackDeployItem:
    return _make_deploy_item_from_progress(state, row, measure_service_progress(state, row, now_s, watch_s))


def make_stack_deploy_detail(
    state: State, row: StackDeploy, now_s: float, watch_s: float, *, shows_logs: bool
) -> StackDeployDetail:
    services = measure_service_progress(state, row, now_s, watch_s)
    failures = [
        StackDeployFailure(
            name=each.name,
            message=each.message,
            deployment_id=each.deployment_id or None,
            failed_replicas=describe_failed_replicas(each.replicas if shows_logs else (), shows_logs=shows_logs),
            advice=step.text
            if shows_logs and (step := advise_on_database_errors_in_logs(state, row.stack, each))
            else "",
        )
        for each in row.failures
    ]
    return StackDeployDetail(
        **extract_struct_fields(StackDeployItem, _make_deploy_item_from_progress(state, row, services)),
        services=[_describe_service_progress(state, row, each, now_s) for each in services],
        failures=failures,
        rollback_changes=[_describe_change(each) for each in row.rollback_changes or ()],
        adoption=None if row.adoption is None else _describe_compose_adoption(row.adoption),
        migrations=[StackDeployMigration(name=name, status=each.status) for name, each in row.migrations.items()],
        cause=describe_deploy_failure_cause(state, row, shows_logs=shows_logs),
        steps=list_deploy_steps(state, row, state.pipeline_runs.get(row.source.run_id)),
    )


def _describe_compose_adoption(adoption: Adoption) -> StackDeployAdoption:
    return StackDeployAdoption(
        node_id=adoption.node_id,
        stage=adoption.stage,
        copied_bytes=adoption.copied_bytes,
        total_bytes=adoption.total_bytes,
    )


def _find_current_deploy_number(state: State, stack: str) -> int | None:
    is_stored = state.feature_level >= STACK_STATES
    current = find_current_deploy(state, stack) if is_stored else infer_current_deploy(state, stack)
    return None if current is None else current.number


def _make_deploy_item_from_progress(
    state: State, row: StackDeploy, services: Sequence[ServiceProgress]
) -> StackDeployItem:
    source = row.source
    return StackDeployItem(
        number=row.number,
        status=row.status,
        message=_describe_deploy_status(state, row, services),
        is_final=row.status.is_final,
        atomic=row.mode == "atomic",
        current=row.number == _find_current_deploy_number(state, row.stack),
        author=row.author.username,
        created_at=format_utc(row.created_at_s),
        finished_at=format_optional_time(row.finished_at_s),
        superseded_by=row.superseded_by or None,
        source=StackDeploySource(
            kind=source.kind,
            commit=source.commit or None,
            run_id=source.run_id or None,
            template=source.template or None,
            rollback_to=source.restores or None,
            settings=list(source.settings),
        ),
        changes=[_describe_change(each) for each in row.changes],
        warnings=list(row.warnings),
    )


def _describe_change(change: ObjectChange) -> StackDeployChange:
    return StackDeployChange(
        kind=change.kind,
        name=change.name,
        change=change.change,
        deferred=change.is_deferred,
        deployment_id=change.deployment_id or None,
        image=change.image or None,
        fields=list(change.fields),
    )


def _describe_service_progress(
    state: State, row: StackDeploy, seen: ServiceProgress, now_s: float
) -> StackDeployService:
    rollout, message = state.deployments.get(seen.deployment_id), seen.message
    if rollout is not None and rollout.status.active and seen.state == "waiting":
        message = deployment_message(state, state.apps.get(rollout.app), rollout, now_s)
    return StackDeployService(
        kind=seen.kind,
        name=seen.name,
        state=seen.state,
        ready=seen.ready,
        wanted=seen.wanted,
        message=message,
        deployment_id=seen.deployment_id or None,
        summary=summarize_service_progress(state, row, seen, message, now_s),
    )


def _describe_deploy_status(state: State, row: StackDeploy, services: Sequence[ServiceProgress]) -> str:
    if row.status.is_final:
        return row.message
    if state.is_namespace_suspended(row.stack):
        awaited = ["the end of the tenant's suspension"]
    elif step := describe_awaited_step(row):
        awaited = [step]
    else:
        awaited = [
            f"{each.name} (paused)" if each.state == "paused" else each.name
            for each in services
            if each.state != "ready"
        ]
    if not awaited and row.has_deferred_changes and row.mode == "staged":
        awaited = ["its client to send the last stage"]
    elif not awaited and (row.has_deferred_changes or not services):
        awaited = list(find_deploy_step_blockers(state, row).awaited)
    more = f" and {len(awaited) - _MAX_LISTED_NAMES} more" if len(awaited) > _MAX_LISTED_NAMES else ""
    waiting = f"waiting for {', '.join(awaited[:_MAX_LISTED_NAMES])}{more}" if awaited else ""
    return "; ".join(filter(None, (row.message, waiting)))

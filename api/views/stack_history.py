"""API views of a stack's history entries (deploys, builds, rollbacks and restores), and their log lines."""

from collections.abc import Iterator, Sequence
from typing import Literal

from msgspec import Struct

from api.views.container import format_optional_time
from api.views.deploy_steps import StackDeployStep, list_deploy_steps
from api.views.log_excerpts import format_run_message
from api.views.pipeline_run import explain_pipeline_run_status
from api.views.stack_deploy import StackDeployChange, make_stack_deploy_item
from api.views.stack_restore import make_restore_detail
from consensus.encoding.timestamp import format_utc
from consensus.model.pipeline_run import PipelineRun, PipelineRunStatus
from consensus.model.restore import Restore, RestoreKind, RestoreStatus
from consensus.model.stack_deploy import DeploySource, ObjectChange, StackDeploy, StackDeployStatus
from consensus.queries.deploys.git_stacks import find_commit, find_stack_pipeline
from consensus.queries.deploys.rollback_targets import has_only_databases
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.stacks.stack_history import HistoryEntry, list_history_entries
from consensus.store.state import State

EntryKind = Literal["deploy", "build", "rollback", "restore", "undo", "recovery", "clone"]
EntryStatus = Literal[
    "building",
    "deploying",
    "rolling_back",
    "restoring",
    "succeeded",
    "rolled_back",
    "failed",
    "cancelled",
    "superseded",
]
_STATUS_BY_DEPLOY_STATUS: dict[StackDeployStatus, EntryStatus] = {
    StackDeployStatus.ROLLING_BACK: "rolling_back",
    StackDeployStatus.SUCCEEDED: "succeeded",
    StackDeployStatus.ROLLED_BACK: "rolled_back",
    StackDeployStatus.FAILED: "failed",
    StackDeployStatus.SUPERSEDED: "superseded",
}
_STATUS_BY_RESTORE_STATUS: dict[RestoreStatus, EntryStatus] = {
    RestoreStatus.SUCCEEDED: "succeeded",
    RestoreStatus.FAILED: "failed",
    RestoreStatus.CANCELLED: "cancelled",
}
_STATUS_BY_RUN_STATUS: dict[PipelineRunStatus, EntryStatus] = {
    PipelineRunStatus.FAILED: "failed",
    PipelineRunStatus.CANCELED: "cancelled",
}
_KINDS: dict[RestoreKind, EntryKind] = {"cluster": "recovery", "clone": "clone", "rollback": "rollback", "undo": "undo"}


class StackHistoryEntry(Struct, frozen=True, kw_only=True):
    """A deploy, build, rollback or restore in a stack's history.

    Attributes:
        number: for a deploy, its number, such as ``7``. The entries that follow it are numbered ``7.1``, ``7.2`` and so
            on. Null for a build in progress, which becomes a deploy if it succeeds.
        id: the number, or the ID of the pipeline run if there is no number. Either one identifies the entry in request
            paths.
        kind: `build` is a pipeline run that has not submitted a deploy. `recovery` is a restore of the whole cluster.
        title: the origin of the version, such as a commit or a recovery point, or else the settings that the entry
            changes.
        message: what the entry is waiting for, or why it failed and what to do.
        current: whether this entry installed the stack's current version.
        can_roll_back: whether the stack can be rolled back to this entry, with `POST
            /stacks/NAME/deploys/NUMBER/redeploy`.
        author: null if the cluster started it.
        deploy, restore, run_id: the identifiers for getting details from the routes for deploys, restores and pipeline
            runs.
        steps: the steps of a deploy or build; empty for a restore.
        delay: what holds up a build in progress, or null.
    """

    id: str
    number: str | None
    kind: EntryKind
    status: EntryStatus
    title: str
    message: str
    is_final: bool
    current: bool = False
    can_roll_back: bool = False
    author: str | None
    created_at: str
    finished_at: str | None
    commit: str | None = None
    deploy: int | None = None
    restore: int | None = None
    run_id: str | None = None
    changes: list[StackDeployChange] = []
    warnings: list[str] = []
    steps: list[StackDeployStep] = []
    delay: str | None = None


def describe_history_entry(
    state: State, entry: HistoryEntry, now_s: float, watch_s: float, *, shows_logs: bool
) -> StackHistoryEntry:
    if isinstance(entry.row, StackDeploy):
        return _describe_deploy(state, entry.row, entry.run, now_s, watch_s, shows_logs=shows_logs)
    if isinstance(entry.row, Restore):
        return _describe_restore(state, entry.row, entry.number or "")
    return _describe_build(state, entry.row, entry.number, shows_logs=shows_logs)


def describe_version_origin(state: State, stack: str, source: DeploySource) -> str:
    """Describe the origin of a deployed version, such as ``commit 0a1b2c3d4e Fix the login``."""
    if source.commit:
        pipeline = find_stack_pipeline(state, stack)
        commit = None if pipeline is None else find_commit(state, pipeline, source.commit)
        return f"commit {source.commit[:10]} {'' if commit is None else commit.message}".rstrip()
    return f"template {source.template}" if source.template else source.kind


def _describe_deploy(
    state: State, row: StackDeploy, run: PipelineRun | None, now_s: float, watch_s: float, *, shows_logs: bool
) -> StackHistoryEntry:
    item, source, current = (
        make_stack_deploy_item(state, row, now_s, watch_s),
        row.source,
        find_current_deploy(state, row.stack),
    )
    is_rollback = source.kind == "rollback" or (run is not None and run.reason == "rollback")
    title = describe_version_origin(state, row.stack, source)
    if source.settings:
        title = ", ".join(source.settings)
    elif source.kind == "rollback":
        target = f"to deploy {source.restores}" if source.restores else "to the previous version"
        title = f"{target}, {title}" if source.commit else target
    # A Helm chart's hooks run after its deploy, so the run can still fail after that.
    of_run = ""
    if run is not None and run.status is PipelineRunStatus.FAILED:
        of_run = format_run_message(run, shows_logs=shows_logs)
    is_current = item.current and not (current is not None and current.restore)
    has_worked = row.status in (StackDeployStatus.SUCCEEDED, StackDeployStatus.SUPERSEDED)
    return StackHistoryEntry(
        id=str(row.number),
        number=str(row.number),
        kind="rollback" if is_rollback else "deploy",
        status=_STATUS_BY_DEPLOY_STATUS.get(row.status, "deploying"),
        title=title,
        message=item.message or of_run,
        is_final=item.is_final,
        current=is_current,
        can_roll_back=has_worked and not is_current and not has_only_databases(row.objects),
        author=item.author,
        created_at=item.created_at if run is None else format_utc(run.created_at_s),
        finished_at=item.finished_at,
        commit=source.commit or None,
        deploy=row.number,
        run_id=source.run_id or None,
        changes=item.changes,
        steps=list_deploy_steps(state, row, run),
        warnings=item.warnings,
    )


def _describe_restore(state: State, row: Restore, number: str) -> StackHistoryEntry:
    item, current = make_restore_detail(state, row), find_current_deploy(state, row.stack)
    title = f"recovery point {item.point}" if item.point else f"the state of {item.data_at[:19].replace('T', ' ')} UTC"
    if row.source.undoes:
        restores = (each for each in list_history_entries(state, row.stack) if isinstance(each.row, Restore))
        undone = next((each.number for each in restores if each.row.number == row.source.undoes), None)
        title = title if undone is None else f"the state before {undone}"
    is_current = current is not None and current.restore == row.number
    return StackHistoryEntry(
        id=number,
        number=number,
        kind=_KINDS.get(row.kind, "restore"),
        status=_STATUS_BY_RESTORE_STATUS.get(row.status, "restoring"),
        title=title if row.source.stack == row.stack else f"{title} of stack {row.source.stack}",
        message=item.message,
        is_final=item.is_final,
        current=is_current,
        author=item.author,
        created_at=item.created_at,
        finished_at=item.finished_at,
        commit=current.source.commit or None if current is not None and is_current else None,
        restore=row.number,
        warnings=item.warnings,
    )


def _describe_build(state: State, run: PipelineRun, number: str | None, *, shows_logs: bool) -> StackHistoryEntry:
    commit = run.commit if run.commit is not None and run.commit.hash else None
    reason = explain_pipeline_run_status(state, run, shows_logs=shows_logs)
    return StackHistoryEntry(
        id=number or run.id,
        number=number,
        kind="build",
        status=_STATUS_BY_RUN_STATUS.get(run.status, "building"),
        title="the newest commit" if commit is None else f"commit {commit.hash[:10]} {commit.message}".rstrip(),
        message=reason or ("" if run.status.ended else f"at the step {run.step}"),
        delay=None if run.status.ended else reason or None,
        is_final=run.status.ended,
        author=None if commit is None else commit.author or None,
        created_at=format_utc(run.created_at_s),
        finished_at=format_optional_time(run.ended_at_s),
        commit=None if commit is None else commit.hash,
        run_id=run.id,
        steps=list_deploy_steps(state, None, run),
    )


def list_opening_log_lines(entry: HistoryEntry, item: StackHistoryEntry) -> Iterator[str]:
    """Yield the opening log lines for a history entry that has no pipeline run log.

    Each line has the form ``step: text``.
    """
    yield f"{item.kind}: {item.title}, started at {item.created_at}{f' by {item.author}' if item.author else ''}"
    if isinstance(entry.row, StackDeploy):
        yield from _format_change_lines(item.kind, entry.row.changes)
    elif isinstance(entry.row, Restore):
        yield from (f"{item.kind}: replace the data of volume {each.name}" for each in entry.row.volumes)


def list_closing_log_lines(entry: HistoryEntry, item: StackHistoryEntry, *, has_run_log: bool) -> Iterator[str]:
    """Yield the closing log lines for a finished history entry.

    With `has_run_log`, the output of failed containers is omitted, because the pipeline run's log already has it.
    """
    row = entry.row
    for failure in () if isinstance(row, PipelineRun) or has_run_log else row.failures:
        yield f"{failure.name}: {failure.message}"
        yield from (f"{failure.name}: {line}" for replica in failure.replicas for line in replica.last_lines)
    if isinstance(row, StackDeploy) and not has_run_log:
        yield from _format_change_lines("rollback", row.rollback_changes or ())
    yield from (f"warning: {text}" for text in item.warnings)
    reason = f": {item.message.partition(chr(10))[0]}" if item.message else ""
    yield f"result: {item.status.replace('_', ' ')} at {item.finished_at}{reason}"


def _format_change_lines(step: str, changes: Sequence[ObjectChange]) -> Iterator[str]:
    for each in changes:
        if each.change != "none":
            fields, image = f" ({', '.join(each.fields)})" * bool(each.fields), f", {each.image}" * bool(each.image)
            yield f"{step}: {each.change} {each.kind} {each.name}{fields}{image}"

"""Applies commands for CI/CD pipelines: their settings, and the triggers that start their runs."""

from msgspec.structs import replace

from consensus.apply import alert, generic_rows
from consensus.apply.draft import Draft
from consensus.apply.pipeline_run import end_with_status, queue_run, resolve_pipeline_failed_alert, runs_of
from consensus.apply.stack_checkpoint import delete_checkpoint_if_unneeded
from consensus.apply.stack_state import set_disconnected_source
from consensus.commands import (
    CreatePipeline,
    DeletePipeline,
    PinHostKey,
    PushToPipeline,
    ReportIgnoredFile,
    ReportPoll,
    RollBackPipeline,
    SchedulePipeline,
    SetOwnership,
    SetPipelineHook,
    TriggerPipeline,
    UpdatePipeline,
    WatchStackFiles,
)
from consensus.log.feature_levels import OWNERS
from consensus.model.alert import AlertKind, Severity
from consensus.model.event import EventType
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import Person, lowest_permission_level
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit, PipelineNotice, PipelineRun, PipelineRunStatus
from consensus.model.preview import PreviewLink
from consensus.outcomes import AnyOutcome, Done, Refusal, RunStarted, conflict, invalid, not_found
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.security import owner_authorization
from consensus.queries.security.delegates import find_delegate
from consensus.queries.stacks import previews
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State

MAX_DELIVERY_IDS = 50
"""Number of webhook delivery ids that are kept to detect duplicates."""


_MAX_READ_PATHS = 200


def create(draft: Draft, command: CreatePipeline) -> AnyOutcome:
    now_s = draft.time_s
    row = replace(
        command.row, created_at_s=now_s, updated_at_s=now_s, updated_index=draft.moment_index, scheduled_until_s=now_s
    )
    if row.spec.stack_config is not None and strip_namespace(row.name) != row.namespace:
        return invalid(f"namespace: expected {strip_namespace(row.name)!r}: a stack lives in the namespace of its name")
    if row.spec.stack_config is not None:
        set_disconnected_source(draft, row.namespace, None)
    return _check_secrets_exist(draft, row) or generic_rows.create(draft, CreatePipeline(row))


def update(draft: Draft, command: UpdatePipeline) -> AnyOutcome:
    known = draft.state.pipelines.get(command.name)
    if known is None:
        return not_found("pipeline", command.name)
    if known.preview_of is not None:
        return _refuse_preview_change(known.preview_of)
    # An older client drops this field when it writes back what it has read.
    if known.spec.stack_config is not None and command.spec.stack_config is None:
        return invalid(f"stack_config: required, because pipeline {strip_namespace(known.name)!r} deploys a stack")
    if known.spec.stack_config is None and command.spec.stack_config is not None:
        return invalid(
            f"stack_config: expected none, because pipeline {strip_namespace(known.name)!r} was not made for a stack"
        )
    row = replace(known, spec=command.spec, author_rights=command.author_rights, owner=command.owner)
    if not command.only_variables:
        # Commits from before this time can be redeployed only by the owner.
        row = replace(row, updated_at_s=draft.time_s, updated_index=draft.moment_index)
    if draft.state.feature_level >= OWNERS:
        row = _cap_permissions_after_edit(draft, known, row)
    if row.spec.trigger_config != known.spec.trigger_config:
        # Do not start runs for times at which the new schedule would have been due before this change.
        row = replace(row, scheduled_until_s=draft.time_s)
    refusal = _check_secrets_exist(draft, row)
    if refusal is not None:
        return refusal
    # Clear the poll error: the new settings may have fixed or disabled polling.
    _put_poll_error(draft, row, "")
    if row.owner != known.owner:
        _cancel_runs_of_former_owner(draft, row.name)
    _propagate_settings_to_previews(draft, row)
    return Done()


def _cap_permissions_after_edit(draft: Draft, known: Pipeline, edited: Pipeline) -> Pipeline:
    """Return the edited pipeline, ensuring that an edit never raises the pipeline's permissions.

    `edited` carries the editor's permissions.
    """
    state, editor = draft.state, edited.owner
    rights = lowest_permission_level(known.author_rights, edited.author_rights)
    delegate = find_delegate(state, "pipeline", known.name)
    before = None if delegate is None else owner_authorization.find_ownership(state, delegate)
    if before is None:
        return replace(edited, author_rights=rights)

    def renew(person: Person | None) -> Person | None:
        """Return the editor in place of `person` if both are the same user and `person`'s API key is no longer valid.

        This happens after a CI key rotation, for example.
        """
        is_same = person is not None and editor is not None and person.user_id == editor.user_id
        return (
            editor
            if person and is_same and owner_authorization.explain_invalid_api_key(state, person, draft.time_s)
            else person
        )

    power = before.node_power
    if power is not None:
        power = replace(power, by=renew(power.by)) if edited.author_rights == "nodes" else None
    # Scripts take over a deleted user's stack by saving it.
    after = replace(before, owner=renew(before.owner) or editor, node_power=power)
    if after != before:
        draft.put(after)
    if after.owner != before.owner:
        _cancel_runs_of_former_owner(draft, known.name)
    return replace(edited, author_rights=rights, owner=known.owner)


def _cancel_runs_of_former_owner(draft: Draft, name: str) -> None:
    """Cancel the runs whose commits or settings an earlier owner may have chosen."""
    for run in runs_of(draft.state, name):
        if run.status is PipelineRunStatus.PENDING and run.commit is not None:
            end_with_status(draft, run, PipelineRunStatus.CANCELED, "the stack got another owner before this run began")
        elif run.status is PipelineRunStatus.RUNNING and draft.state.feature_level >= OWNERS:
            end_with_status(
                draft, run, PipelineRunStatus.CANCELED, "the pipeline got another owner or power during this run"
            )


def set_ownership(draft: Draft, command: SetOwnership) -> AnyOutcome:
    """Set the owner of any kind of object. For a pipeline, also cancel affected runs and update its previews."""
    row = command.row
    delegate = find_delegate(draft.state, row.kind, row.key)
    if delegate is None:
        return not_found(row.kind, row.key)
    pipeline = draft.state.pipelines[row.key] if row.kind == "pipeline" else None
    if pipeline is not None and pipeline.preview_of is not None:
        return _refuse_preview_change(pipeline.preview_of)
    for user_id in row.user_ids:
        if user_id not in draft.state.users:
            return not_found("user", user_id)
    before = owner_authorization.find_ownership(draft.state, delegate)
    draft.put(row)
    if pipeline is not None and (row != before or command.author_rights is not None):
        rights = command.author_rights or pipeline.author_rights
        pipeline = replace(pipeline, author_rights=rights, updated_at_s=draft.time_s, updated_index=draft.moment_index)
        draft.put(pipeline)
        _cancel_runs_of_former_owner(draft, pipeline.name)
        _propagate_settings_to_previews(draft, pipeline)
    return Done()


def record_poll_result(draft: Draft, command: ReportPoll) -> AnyOutcome:
    known = draft.state.pipelines.get(command.name)
    if known is None:
        return not_found("pipeline", command.name)
    _put_poll_error(draft, known if command.error else replace(known, seen_at_s=draft.time_s), command.error)
    return Done()


def _put_poll_error(draft: Draft, pipeline: Pipeline, error: str) -> None:
    draft.put(replace(pipeline, poll_error=error))
    kind, name = AlertKind.POLL_FAILED, pipeline.name
    if error:
        message = f"the repository of pipeline {name} cannot be read, so pushes are not deployed: {error}"
        alert.raise_alert_of_kind(draft, kind, name, Severity.WARNING, f"pipeline/{name}", message)
    else:
        alert.resolve_alert_of_kind(draft, kind, name)


def record_watched_files(draft: Draft, command: WatchStackFiles) -> AnyOutcome:
    known = draft.state.pipelines.get(command.name)
    if known is None:
        return not_found("pipeline", command.name)
    paths = sorted({*command.paths, *(() if command.is_whole else known.read_paths)})
    draft.put(replace(known, read_paths=tuple(paths) if len(paths) <= _MAX_READ_PATHS else (".",)))
    return Done()


def record_ignored_build_file(draft: Draft, command: ReportIgnoredFile) -> AnyOutcome:
    known = draft.state.pipelines.get(command.name)
    if known is None:
        return not_found("pipeline", command.name)
    draft.put(replace(known, ignored_file=command.file))
    return Done()


def _propagate_settings_to_previews(draft: Draft, parent: Pipeline) -> None:
    """Propagate new settings to the pull request previews. The leader ends previews that are no longer allowed."""
    if parent.spec.stack_config is None or (settings := parent.spec.stack_config.previews) is None:
        return
    for preview in previews.list_previews(draft.state, parent.namespace):
        child = find_stack_pipeline(draft.state, preview.id) if preview.status == "active" else None
        if child is not None:
            draft.put(previews.derive_preview_pipeline(draft.state, parent, preview, child))
            if (tenant := draft.state.find_preview_tenant(preview)) is not None:
                payer = previews.find_quota_tenant(draft.state, parent)
                draft.put_tenant(replace(tenant, resource_quotas=settings.quotas, payer=payer))


def _refuse_preview_change(link: PreviewLink) -> Refusal:
    """Return the refusal for changing a preview's pipeline.

    Such a change could send the parent pipeline's credentials to another server.
    """
    return conflict(
        f"this is the preview of request {link.number} to stack {link.stack!r}, and follows that stack's settings;"
        f" `hivemind stack previews rm {link.stack} {link.number}` ends it"
    )


def _check_secrets_exist(draft: Draft, row: Pipeline) -> Refusal | None:
    for field, secret in row.spec.secrets.items():
        if find_row_key(make_namespace_lookup(draft.state, "secrets"), row.namespace, secret) is None:
            return invalid(f"{field}: there is no secret {secret!r} in namespace {row.namespace!r}")
    return None


def delete(draft: Draft, command: DeletePipeline) -> AnyOutcome:
    known = draft.state.pipelines.get(command.name)
    if known is None:
        return not_found("pipeline", command.name)
    return remove(draft, known.name) if known.preview_of is None else _refuse_preview_change(known.preview_of)


def remove(draft: Draft, name: str) -> Done:
    """Delete the pipeline with the key `name`, with its runs."""
    for run in runs_of(draft.state, name):
        draft.delete(PipelineRun, run.id)
    for notice in sorted(draft.state.pipeline_notices.values(), key=lambda notice: notice.id):
        if notice.run.pipeline == name:
            draft.delete(PipelineNotice, notice.id)
    resolve_pipeline_failed_alert(draft, name)
    alert.resolve_alert_of_kind(draft, AlertKind.POLL_FAILED, name)
    draft.emit_event(EventType.PIPELINE_DELETED, [f"pipeline/{name}"], name=name)
    if (pipeline := draft.state.pipelines[name]).spec.stack_config is not None:
        delete_checkpoint_if_unneeded(draft, pipeline.namespace)
    draft.delete(Pipeline, name)
    return Done()


def set_webhook(draft: Draft, command: SetPipelineHook) -> AnyOutcome:
    pipeline = draft.state.pipelines.get(command.name)
    if pipeline is None:
        return not_found("pipeline", command.name)
    if pipeline.preview_of is not None:
        return _refuse_preview_change(pipeline.preview_of)
    draft.put(
        replace(pipeline, hook=command.hook, deliveries=[], updated_at_s=draft.time_s, updated_index=draft.moment_index)
    )
    return Done()


def pin_ssh_host_key(draft: Draft, command: PinHostKey) -> AnyOutcome:
    """Pin the Git server's SSH host key on first use.

    If two nodes connect at the same time and see different keys, the second one is refused.
    """
    known = draft.state.pipelines.get(command.name)
    if known is None:
        return not_found("pipeline", command.name)
    row = known if known.host_keys else replace(known, pinned_host_key=command.pinned)
    if command.pinned.key not in row.host_keys:
        return invalid(f"the host key of {command.pinned.server} is not the one that the pipeline expects now")
    draft.put(row)
    return Done()


def find_by_webhook(state: State, hook: str) -> Pipeline | None:
    """Return the pipeline that has this webhook, or None."""
    return next((state.pipelines[key] for key in state.find(secondary_indexes.PIPELINES_BY_HOOK, hook)), None)


def handle_git_push(draft: Draft, command: PushToPipeline) -> AnyOutcome:
    pipeline = draft.state.pipelines.get(command.name)
    if pipeline is None:
        return not_found("pipeline", command.name)
    if command.delivery and command.delivery in pipeline.deliveries:
        return Done()
    commit = _choose_commit_to_build(draft.state, pipeline, command)
    for run in runs_of(draft.state, pipeline.name):
        if run.status is PipelineRunStatus.PENDING and _push_supersedes_run(command.commit, run):
            end_with_status(draft, run, PipelineRunStatus.CANCELED, f"a newer commit was pushed: {command.commit.hash}")
    outcome = queue_run(draft, pipeline, "push", commit)
    if isinstance(outcome, RunStarted):
        pipeline = draft.state.pipelines[pipeline.name]
        deliveries = (
            [*pipeline.deliveries, command.delivery][-MAX_DELIVERY_IDS:] if command.delivery else pipeline.deliveries
        )
        newest = pipeline.newest if commit is None else commit.tag or commit.hash
        draft.put(replace(pipeline, deliveries=deliveries, newest=newest))
    return outcome


def _choose_commit_to_build(state: State, pipeline: Pipeline, command: PushToPipeline) -> Commit | None:
    """Return the commit to build for a push, or None to use the branch's head when the run starts."""
    pushed = command.commit
    if command.before is None:
        return pushed
    if pipeline.spec.stack_config is not None:
        # Do not trust the pushed hash: the run has the owner's permissions, and anyone with the webhook's secret could
        # name a fork's commit.
        return Commit(tag=pushed.tag) if pushed.tag else None
    if not command.before:
        return pushed
    # Webhook deliveries are unordered. Only a push that builds on the newest commit is known not to be late.
    is_head_awaited = any(run.commit is None and not run.status.ended for run in runs_of(state, pipeline.name))
    return pushed if pipeline.newest in ("", command.before, pushed.hash) and not is_head_awaited else None


def _push_supersedes_run(pushed: Commit, run: PipelineRun) -> bool:
    """Return whether a push supersedes `run`. Runs for tags and runs that users started are never superseded."""
    return run.reason == "push" and not pushed.tag and (run.commit is None or not run.commit.tag)


def trigger_manual_run(draft: Draft, command: TriggerPipeline) -> AnyOutcome:
    pipeline = draft.state.pipelines.get(command.name)
    if pipeline is None:
        return not_found("pipeline", command.name)
    if pipeline.preview_of is not None:
        # The branch of a fork is not in the repository.
        return queue_run(draft, pipeline, "manual", Commit(hash=pipeline.newest))
    if (
        command.tag
        and pipeline.spec.stack_config is not None
        and not pipeline.spec.effective_triggers.matches_tag(command.tag)
    ):
        # The run has the owner's permissions, and a tag may point to a commit that the owner never accepted.
        return invalid(f"tag: expected one that stack {pipeline.namespace!r} follows, got {command.tag!r}")
    return queue_run(draft, pipeline, "manual", Commit(tag=command.tag) if command.tag else None)


def roll_back(draft: Draft, command: RollBackPipeline) -> AnyOutcome:
    """Start a run that redeploys an earlier commit.

    The pipeline's `newest` commit is left unchanged, so that polling does not mistake the branch's head for a new push.
    """
    pipeline = draft.state.pipelines.get(command.name)
    if pipeline is None:
        return not_found("pipeline", command.name)
    return queue_run(draft, pipeline, "rollback", command.commit)


def start_scheduled_run(draft: Draft, command: SchedulePipeline) -> AnyOutcome:
    """Start a scheduled run, unless another run is already pending or the tenant is suspended."""
    pipeline = draft.state.pipelines.get(command.name)
    if pipeline is None:
        return not_found("pipeline", command.name)
    if command.scheduled_at_s <= pipeline.scheduled_until_s:
        return Done()
    pipeline = replace(pipeline, scheduled_until_s=command.scheduled_at_s)
    draft.put(pipeline)
    if any(run.status is PipelineRunStatus.PENDING for run in runs_of(draft.state, pipeline.name)):
        return Done()
    outcome = queue_run(draft, pipeline, "schedule")
    return Done() if isinstance(outcome, Refusal) else outcome

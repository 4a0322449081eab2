"""Applies commands for preview environments: temporary copies of a stack for each pull request.

By enabling previews, a user consents to the deletion of each preview's objects when it ends. To protect other data, a
preview takes only an unused namespace, and creates its own tenant for it. The preview empties the namespace only if the
namespace still belongs to that tenant.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import assert_never

from msgspec.structs import replace

from consensus import commands
from consensus.apply import (
    app,
    certificate,
    cluster_image,
    config_file,
    generic_rows,
    job,
    namespace_ownership,
    pipeline,
    secret,
    service,
    tenant,
    volume_backup,
    volume_copy_tracking,
    volume_deletion,
)
from consensus.apply.draft import Draft
from consensus.model.event import EventType
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit
from consensus.model.preview import ENDED_PREVIEW_TTL_S, PREVIEW_LABEL, Preview, PullRequest, make_preview_id
from consensus.model.tenant import Tenant
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, not_found
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.namespace_ownership import name_resource
from consensus.queries.stacks import previews
from consensus.queries.stacks.previews import PreviewStep
from consensus.store.name_resolution import make_row_key
from consensus.store.tables import list_keys, select_tables

_RETRY_S = 60.0
_MAX_REPLACED_COMMITS = 20
_DELETIONS: Mapping[str, Callable[[Draft, str], AnyOutcome]] = {
    "pipelines": pipeline.remove,
    "apps": lambda draft, key: app.delete(draft, commands.DeleteApp(key)),
    "jobs": lambda draft, key: job.delete(draft, commands.DeleteJob(key)),
    "services": lambda draft, key: service.delete(draft, commands.DeleteService(key)),
    "backup_schedules": lambda draft, key: volume_backup.delete(draft, commands.DeleteBackupSchedule(key)),
    # Force the deletion, because the apps' containers are still stopping.
    "volumes": lambda draft, key: volume_deletion.delete(draft, commands.DeleteVolume(key, force=True)),
    "kept_copies": lambda draft, key: volume_copy_tracking.delete_kept(draft, commands.DeleteKeptCopy(key)),
    "secrets": lambda draft, key: secret.delete(draft, commands.DeleteSecret(key)),
    "config_files": lambda draft, key: config_file.delete(draft, commands.DeleteConfigFile(key)),
    "certificates": lambda draft, key: certificate.delete(draft, commands.DeleteCertificate(key)),
}
"""The delete function of each table, ordered so that dependents go first. A refused deletion changes nothing."""
assert {*_DELETIONS} == {*select_tables("object", "data")}, "a preview would leave something behind"


def record_pull_request(draft: Draft, command: commands.RecordPullRequest) -> AnyOutcome:
    request, state = command.request, draft.state
    name = make_preview_id(command.stack, request.number)
    known = state.previews.get(name)
    if known is None:
        is_forgotten = request.changed_at_s < draft.time_s - ENDED_PREVIEW_TTL_S
        if is_forgotten or previews.explain_excluded_pull_request(state, command.stack, request):
            return Done()
        waiting = sum(row.status == "waiting" for row in previews.list_previews(state, command.stack))
        if request.state == "open" and waiting >= previews.MAX_WAITING:
            return conflict(f"{waiting} previews of stack {command.stack!r} wait already")
        row = Preview(id=name, stack=command.stack, request=request, status="ended", since_s=draft.time_s)
    elif known.stack != command.stack:
        return conflict(f"preview {name!r} belongs to another stack")
    elif name_resource("previews", name) in state.retained_rows:
        return conflict(f"preview {name!r} of the namespace's previous owner is still being deleted")
    elif _is_stale_event(known, request):
        return Done()
    else:
        row = replace(known, request=request, replaced=_list_superseded_commits(known, request))

    is_new = known is None or known.request.commit != request.commit or known.request.target != request.target
    if request.state != "open":
        _mark_ended(draft, row, f"the request was {request.state}")
    elif is_new or (known is not None and known.request.state != "open"):
        status = "waiting" if row.status == "ended" else row.status
        row = replace(row, status=status, since_s=draft.time_s, message="" if row.status == "ended" else row.message)
        draft.put(row)
        if status == "active" and not previews.explain_excluded_pull_request(state, row.stack, request):
            return _start_preview_run(draft, row)
    else:
        draft.put(row)
    return advance(draft, commands.AdvancePreview(name))


def _is_stale_event(known: Preview, request: PullRequest) -> bool:
    """Return whether a pull request event is no newer than the recorded one. At equal times, a close event wins."""
    before = known.request
    if request.changed_at_s != before.changed_at_s:
        return request.changed_at_s < before.changed_at_s
    return before.state != "open" or (request.state == "open" and request.commit in known.replaced)


def _list_superseded_commits(known: Preview, request: PullRequest) -> list[str]:
    if request.changed_at_s != known.request.changed_at_s:
        return []
    if request.commit == known.request.commit:
        return known.replaced
    return [*known.replaced, known.request.commit][-_MAX_REPLACED_COMMITS:]


def end(draft: Draft, command: commands.EndPreview) -> AnyOutcome:
    row = draft.state.previews.get(command.id)
    if row is None:
        return not_found("preview", command.id)
    if row.status != "ended":
        _mark_ended(draft, row, "a user has ended it")
    return advance(draft, commands.AdvancePreview(row.id))


def advance(draft: Draft, command: commands.AdvancePreview) -> AnyOutcome:
    row = draft.state.previews.get(command.id)
    if row is None:
        return Done()
    step, message = previews.find_next_preview_step(draft.state, row, draft.time_s)
    match step:
        case PreviewStep.START:
            return _create_preview(draft, row)
        case PreviewStep.EXPLAIN:
            draft.put(replace(row, message=message))
        case PreviewStep.END:
            _mark_ended(draft, row, message)
        case PreviewStep.EMPTY:
            if problem := _delete_preview_objects(draft, row):
                draft.put(replace(row, message=f"not deleted yet: {problem}", retry_at_s=draft.time_s + _RETRY_S))
            elif row.retry_at_s:
                draft.put(replace(row, message="", retry_at_s=0.0))
        case PreviewStep.RELEASE:
            return _release_namespace(draft, row)
        case PreviewStep.FORGET:
            draft.delete(Preview, row.id)
            namespace_ownership.forget_ownerships(draft, row.id)
        case None:
            pass
        case _:
            assert_never(step)
    return Done()


def _create_preview(draft: Draft, row: Preview) -> AnyOutcome:
    state, now_s = draft.state, draft.time_s
    parent, settings = find_stack_pipeline(state, row.stack), previews.find_preview_settings(state, row.stack)
    assert parent is not None
    assert settings is not None
    payer = previews.find_quota_tenant(state, parent)
    # A tenant must not escape its isolation through a preview.
    is_isolated = settings.isolated or (payer != "" and state.tenants[payer].is_network_isolated)
    # Without an owner, since a user who owns a tenant cannot be deleted.
    own = Tenant(
        id=row.id,
        name=row.id,
        isolation_level="network_only" if is_isolated else "soft",
        resource_quotas=settings.quotas,
        namespaces=[row.id],
        owner_id="",
        description=f"The preview of request {row.request.number} to stack {row.stack}",
        labels={PREVIEW_LABEL: row.stack},
        payer=payer,
        created_at_s=now_s,
        updated_at_s=now_s,
    )
    namespace_ownership.put_tenant(draft, own)
    tenant.emit_tenant_event(draft, EventType.TENANT_CREATED, own)
    row = replace(row, status="active", message="", has_namespace=True, since_s=now_s, retry_at_s=0.0)
    draft.put(row)
    key = make_row_key(make_namespace_lookup(state, "pipelines"), row.id, row.id)
    child = Pipeline(
        name=key,
        namespace=row.id,
        spec=parent.spec,
        created_at_s=now_s,
        updated_at_s=now_s,
        updated_index=draft.moment_index,
    )
    outcome = generic_rows.create(
        draft, commands.CreatePipeline(previews.derive_preview_pipeline(state, parent, row, child))
    )
    _emit_preview_event(draft, EventType.PREVIEW_STARTED, row)
    return outcome if isinstance(outcome, Refusal) else _start_preview_run(draft, row)


def _start_preview_run(draft: Draft, row: Preview) -> AnyOutcome:
    """Start a pipeline run for the pull request's commit."""
    child = find_stack_pipeline(draft.state, row.id)
    assert child is not None, "only the end of a preview deletes its pipeline"
    return pipeline.handle_git_push(draft, commands.PushToPipeline(child.name, "", Commit(hash=row.request.commit)))


def _mark_ended(draft: Draft, row: Preview, reason: str) -> None:
    ended = replace(row, status="ended", message=reason, since_s=draft.time_s)
    draft.put(ended)
    if row.status == "active":
        _emit_preview_event(draft, EventType.PREVIEW_ENDED, ended)


def _delete_preview_objects(draft: Draft, row: Preview) -> str:
    """Delete a preview's objects. Return why an object could not be deleted, or "" if all were."""
    if draft.state.find_preview_tenant(row) is None:
        # An admin has taken the namespace over. Only the pipeline, which cannot run on its own, is deleted.
        child = find_stack_pipeline(draft.state, row.id)
        assert child is not None
        pipeline.remove(draft, child.name)
        return ""
    refusals = [outcome for outcome in delete_objects(draft, row.id) if isinstance(outcome, Refusal)]
    return refusals[0].message if refusals else ""


def delete_objects(draft: Draft, namespace: str) -> Iterator[AnyOutcome]:
    for table, delete in _DELETIONS.items():
        for key in list_keys(draft.state, table, namespace):
            # Automatic snapshots are deleted with their volume.
            if key in getattr(draft.state, table) and name_resource(table, key) not in draft.state.retained_rows:
                yield delete(draft, key)
    for key in list_keys(draft.state, "cluster_images", namespace):
        if (image := draft.state.cluster_images[key]).digest:
            yield cluster_image.untag_image(draft, commands.RemoveImageName(namespace, image.name))


def _release_namespace(draft: Draft, row: Preview) -> AnyOutcome:
    draft.put(replace(row, has_namespace=False))
    if draft.state.find_preview_tenant(row) is not None:
        tenant.assign_namespace(draft, commands.AssignNamespace(tenant_id=row.id, namespace=row.id, assigned=False))
    if name_resource("previews", row.id) in draft.state.retained_rows:
        # The stack's new owner may have a pull request with the same number.
        draft.delete(Preview, row.id)
    own = draft.state.tenants.get(row.id)
    # Keep the tenant if an admin has given it other namespaces.
    if own is None or own.namespaces or own.labels.get(PREVIEW_LABEL) != row.stack:
        return Done()
    return tenant.delete_if_empty(draft, own)


def _emit_preview_event(draft: Draft, event_type: EventType, row: Preview) -> None:
    about = {"name": row.id, "stack": row.stack, "number": row.request.number, "message": row.message}
    draft.emit_event(event_type, [f"preview/{row.id}"], **about)

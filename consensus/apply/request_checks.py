"""Applies one log entry, with the checks and bookkeeping that a user's request (its *origin*) needs.

This covers idempotency keys, preconditions (If-Match), permissions, quotas and the audit log.

Idempotency keys are kept for `ONCE_TTL_S`, up to `draft.MAX_IDEMPOTENCY_KEYS` of them. A refused command has changed
nothing, so its key can be used again.
"""

from collections.abc import Iterable, Sequence

from consensus.apply import (
    apply_command,
    apply_resolved_command,
    batch,
    container_file_transfer,
    name_change,
    name_resolution,
    ownership,
    stack_clone,
    stack_deploy,
    stack_restore,
    unserved_domains,
)
from consensus.apply.draft import Draft
from consensus.apply.message_wording import reword_for_feature_level
from consensus.apply.tenant import check_isolation, check_quotas
from consensus.commands import AddReplica, AnyCommand, Batch, DeployPipelineRun, PushImage, ScaleApp
from consensus.cooperative_steps import Steps
from consensus.encoding.row_digest import digest_row
from consensus.log.entry import Entry
from consensus.model.audit import AuditNote
from consensus.model.namespace import Reach
from consensus.model.request_origin import (
    Guard,
    OnceRecord,
    Origin,
    find_unexpired_record,
    scope_idempotency_key,
)
from consensus.outcomes import AnyOutcome, Refusal, RefusalCode, conflict, not_found
from consensus.queries.namespace_authorization import check_permission_scope
from consensus.store.persistent_map import Map
from consensus.store.state import State

OVERTAKEN = conflict("a concurrent request has changed the same object")


def apply_entry(draft: Draft, entry: Entry) -> Steps[tuple[Draft, AnyOutcome]]:
    """Apply an entry, and return the draft to commit and the outcome.

    A refused command changes nothing, except that a user's command leaves an audit note.
    """
    origin = draft.origin = entry.origin
    if origin is None:
        outcome = _reword_refusal(draft, apply_command(draft, entry.command))
        yield from draft.update_quota_usage()
        # The leader only maintains what users asked for, so only its scaling and its new volume replicas can exceed a
        # quota. So can the images and deploys of users' builds and pipelines.
        if type(entry.command) in (ScaleApp, AddReplica, PushImage, DeployPipelineRun):
            outcome = check_quotas(draft) or outcome
        if isinstance(outcome, Refusal):
            return draft.make_fresh_draft(), outcome
        update_derived_rows(draft)
        return draft, outcome
    remembered = _find_idempotent_outcome(draft, origin)
    if remembered is not None:
        return draft, remembered
    if not preconditions_hold(draft.state, origin.premises):
        # No audit note: the request is evaluated again, and that attempt leaves one.
        return draft, OVERTAKEN
    broken = _check_credentials_not_revoked(draft.state, origin) or check_if_match(draft.state, origin.guard)
    if broken is None and isinstance(entry.command, Batch):
        apply_part = _make_scoped_batch_applier(origin.reach) if origin.reach else apply_command
        outcome = yield from batch.apply_in_steps(draft, entry.command, apply_part)
    else:
        outcome = broken or _apply_within_permission_scope(draft, entry.command, origin.reach)
    yield from draft.update_quota_usage()
    outcome = _reword_refusal(
        draft, outcome if isinstance(outcome, Refusal) else check_quotas(draft) or check_isolation(draft) or outcome
    )
    if isinstance(outcome, Refusal):
        draft = draft.make_fresh_draft()
    else:
        update_derived_rows(draft)
    if origin.once is not None and not isinstance(outcome, Refusal):
        once = origin.once
        draft.put_idempotency_record(
            OnceRecord(
                key=scope_idempotency_key(origin.user_id, once.key),
                fingerprint=once.fingerprint,
                outcome=outcome,
                time_s=draft.time_s,
                context=once.context,
            )
        )
    draft.add_audit_note(_make_audit_note(draft, origin, outcome))
    return draft, outcome


def update_derived_rows(draft: Draft) -> None:
    """Update the derived rows that depend on everything that the entry has written."""
    ownership.update_owners_after_entry(draft)
    stack_restore.delete_restores_of_empty_stacks(draft)
    container_file_transfer.start_and_update_transfers(draft)
    stack_deploy.update_deploys_after_entry(draft)
    stack_clone.delete_emptied_clones(draft)
    unserved_domains.update_alerts_after_entry(draft)
    name_change.record_after_entry(draft)


def _apply_within_permission_scope(draft: Draft, command: AnyCommand, reach: Sequence[Reach | None]) -> AnyOutcome:
    """Apply `command` if all rows that it affects are within `reach`, the user's permitted scope.

    Each command of a batch is checked after those before it have been applied.
    """
    if not reach:
        draft.reach = None
        return apply_command(draft, command)
    if isinstance(command, Batch):
        return batch.apply(draft, command, _make_scoped_batch_applier(reach))
    draft.reach = None if reach[0] is None else frozenset(reach[0].namespaces)
    named = name_resolution.resolve_names(draft, command)
    if isinstance(named, Refusal):
        return named
    return check_permission_scope(draft.state, named, reach[0]) or apply_resolved_command(draft, named)


def _make_scoped_batch_applier(reach: Sequence[Reach | None]) -> batch.Apply:
    """Return a function that applies a batch's successive commands, each within its own permission scope."""
    reaches = iter(reach)
    return lambda draft, part: _apply_within_permission_scope(draft, part, (next(reaches),))


def _reword_refusal(draft: Draft, outcome: AnyOutcome) -> AnyOutcome:
    return reword_for_feature_level(outcome, draft.state.feature_level) if isinstance(outcome, Refusal) else outcome


def _find_idempotent_outcome(draft: Draft, origin: Origin) -> AnyOutcome | None:
    if origin.once is None:
        return None
    key = scope_idempotency_key(origin.user_id, origin.once.key)
    record = find_unexpired_record(draft.state.once, key, draft.time_s)
    if record is None:
        # A delayed attempt must not take effect after another one has reported that nothing had to change.
        response = find_unexpired_record(draft.state.responses, key, draft.time_s)
        return None if response is None or response.is_claim else conflict("the Idempotency-Key was used before")
    if record.fingerprint != origin.once.fingerprint:
        return conflict("the Idempotency-Key was used for another request")
    return record.outcome


def _check_credentials_not_revoked(state: State, origin: Origin) -> Refusal | None:
    """Return a refusal if the request's credentials have been revoked since the request was authorised."""
    if state.are_credentials_revoked(
        origin.user_id, key_id=origin.key_id, credentials_version=origin.credentials_version
    ):
        return Refusal(code=RefusalCode.DENIED, message="the credentials of this request were revoked meanwhile")
    if origin.run_id and not state.is_pipeline_attempt_running(origin.run_id, origin.run_attempt):
        return Refusal(code=RefusalCode.DENIED, message="the run has ended, or was given to another node")
    return None


def check_if_match(state: State, guard: Guard | None) -> Refusal | None:
    if guard is None:
        return None
    table: Map[str, object] = getattr(state, guard.table)
    row = table.get(guard.key)
    if row is None:
        return not_found(guard.table.removesuffix("s"), guard.key)
    if guard.digest != "*" and digest_row(row) != guard.digest:  # type: ignore[arg-type]
        return Refusal(code=RefusalCode.CHANGED, message=f"{guard.key!r} has changed since; get it again")
    return None


def make_row_precondition(state: State, table: str, key: str) -> Guard:
    """Return a precondition that a row is unchanged from `state`, or is still missing."""
    row = getattr(state, table).get(key)
    return Guard(table, key, "" if row is None else digest_row(row))


def preconditions_hold(state: State, premises: Iterable[Guard]) -> bool:
    return all(make_row_precondition(state, each.table, each.key) == each for each in premises)


def _make_audit_note(draft: Draft, origin: Origin, outcome: AnyOutcome) -> AuditNote:
    refusal = outcome if isinstance(outcome, Refusal) else None
    key = draft.before.api_keys.get(origin.key_id)
    return AuditNote(
        time_s=draft.time_s,
        user_id=origin.user_id,
        address=origin.address,
        action=origin.action,
        target=origin.target,
        outcome="done" if refusal is None else refusal.code.value,
        message="" if refusal is None else refusal.message,
        key_id=origin.key_id,
        key_name="" if key is None else key.name,
        login=origin.login,
        session_id=origin.session_id,
        objects=origin.objects,
    )

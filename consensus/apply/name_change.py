"""Records the deletions and creations of names that exist in several namespaces (see `NameChange`)."""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.log.feature_levels import NAME_CHANGES
from consensus.model.name_change import EXPIRY_BUCKET_S, PROTECTION_S, NameChange, make_name_change_id
from consensus.model.namespace import strip_namespace
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.store import secondary_indexes
from consensus.store.tables import find_namespace


def record_after_entry(draft: Draft) -> None:
    """Record the names that the entry has deleted or created, whichever command did it."""
    if draft.state.feature_level < NAME_CHANGES:
        return
    changes = [
        (table, strip_namespace(key), before, after)
        for table, key in draft.written
        if table in NAMED_TABLES
        and (before := find_namespace(draft.before, table, key)) != (after := find_namespace(draft.state, table, key))
        # Nobody names the objects of a restore test. Their deletion would block requests for the tested stack.
        and not draft.before.is_restore_test_namespace(before or "")
        and not draft.state.is_restore_test_namespace(after or "")
    ]
    if not changes:
        return
    _delete_expired_records(draft)
    for table, name, before, _ in changes:
        rows, by_name = getattr(draft.state, table), secondary_indexes.BY_BARE_NAME[table]
        if before is not None and (name in rows or draft.state.get_indexed_keys(by_name, name)):
            row, tenant_id = _touch(draft, table, before, name), draft.before.tenant_by_namespace.get(before, "")
            draft.put(replace(row, deleted_index=draft.index, ended_at_s=draft.time_s, tenant_id=tenant_id))
    for table, name, _, after in changes:
        if after is not None and draft.state.get_indexed_keys(secondary_indexes.DELETIONS_BY_NAME, (table, name)):
            draft.put(replace(_touch(draft, table, after, name), created_index=draft.index))


def _touch(draft: Draft, table: str, namespace: str, name: str) -> NameChange:
    """Return the existing or a new record of the name, with the entry's time."""
    key = make_name_change_id(table, namespace, name)
    if (row := draft.state.name_changes.get(key)) is not None:
        return replace(row, updated_at_s=draft.time_s)
    return NameChange(id=key, table=table, namespace=namespace, name=name, updated_at_s=draft.time_s)


def _delete_expired_records(draft: Draft) -> None:
    by_age, oldest = secondary_indexes.NAME_CHANGES_BY_AGE, (draft.time_s - PROTECTION_S) // EXPIRY_BUCKET_S
    for key in draft.state.find(by_age, *(bucket for bucket in draft.state.list_terms(by_age) if bucket < oldest)):
        draft.delete(NameChange, key)

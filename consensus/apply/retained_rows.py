"""Records which ownership of a namespace a row, or the backups of a schedule, belong to."""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.model.backup import BackupSchedule, compute_schedule_hash
from consensus.model.namespace_ownership import MAX_SCHEDULES, Provenance, RetainedRow
from consensus.model.volume_copies import FoundCopy, copy_id
from consensus.queries.namespace_ownership import belongs_to_current_owner, find_data_ownership, name_resource
from consensus.store.tables import find_namespace


def retain_row(draft: Draft, table: str, key: str, namespace: str, ownership_id: str) -> None:
    """Assign a row to an earlier ownership, unless it is assigned to one already."""
    if (resource := name_resource(table, key)) not in draft.state.retained_rows:
        draft.put(RetainedRow(resource=resource, table=table, key=key, namespace=namespace, ownership=ownership_id))


def retain_copy_of_earlier_owner(draft: Draft, found: FoundCopy) -> None:
    """Assign a volume copy that a node has found to the ownership that created it, if that is an earlier one."""
    data, namespace = Provenance(ownership=found.ownership), found.namespace
    # A newer copy comes from a replica of an existing volume.
    if found.reason != "newer" and not belongs_to_current_owner(draft.state, namespace, data):
        ownership_id = find_data_ownership(draft.state, namespace, data)
        retain_row(draft, "kept_copies", copy_id(found.engine_name), namespace, ownership_id)


def remember_schedule(draft: Draft, schedule: BackupSchedule) -> None:
    """Record that the backups of a schedule, which is about to be deleted, belong to the current ownership."""
    state = draft.state
    row = state.namespace_owners.get(find_namespace(state, "backup_schedules", schedule.name) or "")
    if row is None or state.cluster is None:
        return
    hashes = (compute_schedule_hash(each, schedule) for each in (*state.cluster.earlier_ids, state.cluster.id))
    current = replace(row.current, schedules=(*row.current.schedules, *hashes)[-MAX_SCHEDULES:])
    draft.put(replace(row, ownerships=(*row.ownerships[:-1], current)))

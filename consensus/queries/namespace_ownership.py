"""Decides which ownership of a namespace stored data belongs to, and whether the current owner may read it.

Data from before feature level 9 has no ownership ID. Only this module assigns it, by the rules of that time: a recovery
point belongs to the tenant that it names, unless it is older than that tenant. Other data belongs to the tenant whose
history had started when it was written.
"""

import hashlib
from collections.abc import Iterator
from typing import Any

from consensus.log.feature_levels import NAMESPACE_OWNERSHIPS
from consensus.model.namespace_ownership import (
    BEGINNING,
    LEGACY,
    NamespaceOwnership,
    NamespaceOwnerships,
    Provenance,
)
from consensus.model.recovery_point import RecoveryPoint
from consensus.model.task import DesiredState
from consensus.model.tenant import HistoryStart
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import TABLES, list_keys, select_tables


def find_ownerships(state: State, namespace: str) -> NamespaceOwnerships:
    """Return the namespace's ownerships. Without a stored row, its only ownership is derived from its tenant."""
    if (row := state.namespace_owners.get(namespace)) is not None:
        return row
    tenant = state.find_tenant(namespace)
    # Not random: the recovery of a state backup from before the upgrade must arrive at the same ID.
    seed = namespace if tenant is None else f"{namespace} {tenant.id} {tenant.created_at_s!r}"
    first = NamespaceOwnership(
        id=hashlib.sha256(seed.encode()).hexdigest()[:10],
        tenant="" if tenant is None else tenant.id,
        tenant_created_at_s=0.0 if tenant is None else tenant.created_at_s,
        start=BEGINNING if tenant is None else tenant.history_starts.get(namespace, BEGINNING),
    )
    return NamespaceOwnerships(namespace=namespace, ownerships=(first,))


def has_earlier_owners(state: State, namespace: str) -> bool:
    """Return whether any data of the namespace may belong to another than its current owner."""
    return find_ownerships(state, namespace).current.start != BEGINNING


def get_ownership_id(state: State, namespace: str, resource: str = "") -> str:
    """Return the ID to store with new data of the namespace, or of its row `resource`. "" if it needs none."""
    if (retained := state.retained_rows.get(resource)) is not None:
        return retained.ownership
    row = state.namespace_owners.get(namespace)
    return "" if row is None else row.current.id


def find_data_ownership(state: State, namespace: str, data: Provenance) -> str:
    """Return the ID of the ownership that `data` belongs to."""
    if data.ownership:
        return data.ownership
    row = find_ownerships(state, namespace)
    if data.schedule is not None:
        # Backups of unknown schedules, as of a lost cluster, belong to whoever has access to the target.
        return next((each.id for each in row.ownerships if data.schedule in each.schedules), row.current.id)
    first = row.ownerships[0]
    if data.tenant is not None:
        is_namesakes = data.at_s is not None and data.at_s < first.tenant_created_at_s
        return first.id if data.tenant == first.tenant and not is_namesakes else LEGACY
    return first.id if data.at_s is None or data.at_s >= first.start.at_s else LEGACY


def belongs_to_current_owner(state: State, namespace: str, data: Provenance) -> bool:
    """Return whether the namespace's current owner may read `data`."""
    current, ownership_id = find_ownerships(state, namespace).current, find_data_ownership(state, namespace, data)
    if data.tenant is not None:
        # Recovery points are not handed over with the contents, because they hold deleted secrets, too.
        # All periods without a tenant are the cluster's own.
        return data.tenant == current.tenant == "" or ownership_id == current.id or ownership_id in current.granted
    return current.includes(ownership_id)


def is_other_owners_point(state: State, point: RecoveryPoint) -> bool:
    """Return whether restoring `point` would give its namespace's tenant data that the tenant has never had.

    Only an admin's explicit choice may do that. The points of volumes that were handed over do not count.
    """
    return point.name in state.tenant_by_namespace and not any(
        belongs_to_current_owner(state, point.name, each) for each in (point.provenance, point.history_provenance)
    )


def find_history_start(state: State, namespace: str) -> HistoryStart:
    """Return where the current owner's uninterrupted history begins, for data that is ordered by time or log index."""
    row = find_ownerships(state, namespace)
    start = row.current.start
    for each in reversed(row.ownerships):
        if not row.current.includes(each.id):
            return start
        start = each.start
    return BEGINNING if row.current.includes(LEGACY) else start


def list_retained_rows(state: State, namespace: str) -> list[tuple[str, str]]:
    """Return the table and key of each row that an earlier owner has left, and that the current one may not read."""
    if state.feature_level < NAMESPACE_OWNERSHIPS:
        return list(list_legacy_records(state, namespace))
    rows = map(state.retained_rows.__getitem__, state.find(secondary_indexes.RETAINED_BY_NAMESPACE, namespace))
    return [(row.table, row.key) for row in rows]


def list_records(state: State, namespace: str) -> Iterator[tuple[str, str]]:
    """Yield the table and key of each row of the namespace that remains when its objects are deleted."""
    for table in select_tables("record"):
        yield from ((table, key) for key in list_keys(state, table, namespace))


def list_legacy_records(state: State, namespace: str) -> Iterator[tuple[str, str]]:
    """Yield the table and key of each record without an ID that is older than the tenant's history."""
    start_s = find_ownerships(state, namespace).ownerships[0].start.at_s
    for table, key in list_records(state, namespace) if start_s else ():
        if _has_ended_record_begun_before(table, getattr(state, table)[key], start_s):
            yield table, key


def _has_ended_record_begun_before(table: str, row: Any, start_s: float) -> bool:
    # A clock that was set back must not hide what is still running.
    if table == "tasks":
        return bool(row.desired_state is not DesiredState.RUNNING and row.created_at_s < start_s)
    if table == "previews":
        return bool(row.status == "ended" and row.since_s < start_s)
    return bool(row.status.finished and row.created_at_s < start_s)


def name_resource(table: str, key: str) -> str:
    """Return a row's name as in events, which is also the key of its `RetainedRow`."""
    return f"{TABLES[table].kind}/{key}"

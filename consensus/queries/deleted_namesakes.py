"""Finds the recently deleted row that an unqualified name may have been meant for."""

from consensus.authorization.namespace_scope import NamespaceScope
from consensus.model.name_change import PROTECTION_S, NameChange, make_name_change_id
from consensus.store import secondary_indexes
from consensus.store.state import State


def find_deleted_namesake(
    state: State, table: str, namespace: str, name: str, *, visible: NamespaceScope, now_s: float
) -> NameChange | None:
    """Return the latest deletion of `name` in another namespace during the life of the row `name` of `namespace`.

    Only deletions within `PROTECTION_S` count, and only of rows that a client with the scope `visible` could have seen.
    """
    own = state.name_changes.get(make_name_change_id(table, namespace, name))
    created_index = 0 if own is None else own.created_index
    keys = state.get_indexed_keys(secondary_indexes.DELETIONS_BY_NAME, (table, name))
    deletions = (
        row
        for row in map(state.name_changes.__getitem__, keys)
        if row.namespace != namespace
        and row.deleted_index >= created_index
        and now_s - row.ended_at_s < PROTECTION_S
        and _was_visible(state, row, visible)
    )
    return max(deletions, key=lambda row: (row.deleted_index, row.id), default=None)


def _was_visible(state: State, row: NameChange, visible: NamespaceScope) -> bool:
    # The namespace's next tenant must not learn which names the previous one used.
    is_same_tenant = state.tenant_by_namespace.get(row.namespace, "") == row.tenant_id
    return visible.everywhere or (is_same_tenant and visible.holds(row.namespace))

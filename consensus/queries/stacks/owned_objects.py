"""Finds the objects that a stack owns, which are deleted with it: those created by its deploys or by cloning."""

from typing import Any

from consensus.model.app_spec import STACK_LABEL
from consensus.model.catalog_source import TEMPLATE_SECRET
from consensus.model.namespace import strip_namespace
from consensus.model.secret_references import VARIABLES_SECRET
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_deploys
from consensus.store.state import State
from consensus.store.tables import list_keys, list_rows_by_label

EXTERNAL_LABEL = "hivemind.external-volumes"
"""A label on the secret that holds a stack's files.

It lists the objects that the stack created but now declares as external; see `format_external_label_entry`.
"""
_KINDS = {"secrets": "secret", "config_files": "config-file"}


def format_external_label_entry(table: str, key: str) -> str:
    """Return the string that represents a row in the value of `EXTERNAL_LABEL`."""
    return strip_namespace(key) if table == "volumes" else f"{table}/{strip_namespace(key)}"


def list_owned_objects(state: State, table: str, stack: str) -> list[str]:
    """Return the keys of the rows that are deleted with the stack. A clone also owns its copies of external objects."""
    files = find_row_by_name(state, "secrets", stack, STACK_LABEL)
    external = set(() if files is None else files.labels.get(EXTERNAL_LABEL, "").split())
    created = (
        key
        for key in list_deploy_created_keys(state, table, stack)
        if format_external_label_entry(table, key) not in external
    )
    return sorted({*created, *list_clone_created_keys(state, table, stack)})


def list_deploy_created_keys(state: State, table: str, stack: str) -> list[str]:
    """Return the keys of the rows that the stack's deploys have created."""
    if table not in _KINDS:
        return [row.name for row in list_rows_by_label(state, table, stack, STACK_LABEL, stack)]
    # Before 0.7.0, deploys did not label secrets and config files.
    recorded = {
        (change.name, row.created_at_s)
        for row in list_deploys(state, stack)
        for change in row.changes
        if (change.kind, change.change) == (_KINDS[table], "create")
    }

    def is_created(row: Any) -> bool:
        is_record = table == "secrets" and strip_namespace(row.name) in (VARIABLES_SECRET, TEMPLATE_SECRET)
        return (
            is_record
            or row.labels.get(STACK_LABEL) == stack
            or (strip_namespace(row.name), row.created_at_s) in recorded
        )

    return [key for key in list_keys(state, table, stack) if is_created(getattr(state, table)[key])]


def list_clone_created_keys(state: State, table: str, namespace: str) -> list[str]:
    """Return the keys of the rows that cloning created. Empty if the namespace is not a clone."""
    if (clone := state.clones.get(namespace)) is None:
        return []
    rows = getattr(state, table)
    if clone.copied:
        return [key for key in clone.copied.get(table, ()) if key in rows]
    # Before 0.7.0, they can be identified only by their creation time.
    times = {row.swapped_at_s for row in state.list_restores(namespace) if row.kind == "clone" and row.is_swapped}
    return [key for key in list_keys(state, table, namespace) if getattr(rows[key], "created_at_s", None) in times]

"""The registry of the cluster state's tables, and generic lookups of a row's table and namespace.

The registry is built from the `TableDeclaration` annotations on the fields of `State`.
"""

import typing
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache
from typing import Any

from msgspec import Struct

from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.table_declaration import Lifetime, TableDeclaration


def _list_declared_tables() -> Iterator[TableDeclaration]:
    for name, hint in typing.get_type_hints(State, include_extras=True).items():
        for table in getattr(hint, "__metadata__", ()):
            yield replace(table, name=name, row=typing.get_args(hint.__origin__)[1])


TABLES: Mapping[str, TableDeclaration] = {table.name: table for table in _list_declared_tables()}
"""All tables by name, in snapshot order.

`State.specs` is not included, because its keys have two parts. It comes last in snapshots.
"""
TABLE_OF: Mapping[type[Struct], TableDeclaration] = {table.row: table for table in TABLES.values()}
"""All tables by row type."""
NAMESPACED_TABLES = frozenset(table.name for table in TABLES.values() if table.namespaced)
"""Names of the tables whose rows may be in a namespace."""
_BY_KIND: Mapping[str, TableDeclaration] = {table.kind: table for table in TABLES.values() if table.kind}
assert all(TABLES[name].lifetime for name in NAMESPACED_TABLES), "a table with a namespace needs a lifetime"


@cache
def select_tables(*lifetimes: Lifetime) -> tuple[str, ...]:
    """Return the sorted names of the tables that have one of `lifetimes`."""
    return tuple(sorted(table.name for table in TABLES.values() if table.lifetime in lifetimes))


def find_command_table(command: type[Struct]) -> TableDeclaration:
    """Return the table of a command that is a CreateRow[R], UpdateRow[R] or DeleteRow[R].

    Raises LookupError for others.
    """
    bases = getattr(command, "__orig_bases__", ())
    return get_row_table(next((kind for base in bases for kind in typing.get_args(base)), command))


def get_row_table(kind: type[Struct]) -> TableDeclaration:
    """Return the table of a type of row. Raises LookupError if no table has rows of this type."""
    if kind not in TABLE_OF:
        raise LookupError(f"State (consensus/store/state.py) has no table of {kind.__name__}: add a TableDeclaration")
    return TABLE_OF[kind]


def find_namespace(state: State, table: str, key: str) -> str | None:
    """Return the namespace of the row `key` of `table`, or None if the row is missing or not namespaced."""
    declared = TABLES.get(table)
    return None if declared is None else _find_key_namespace(state, declared, key)


def list_keys(state: State, table: str, *namespaces: str) -> list[str]:
    """Return the sorted keys of the rows of `table` that are in `namespaces`.

    Raises `KeyError` for the tables of alerts and clones.
    """
    if table in ("tasks", "runs"):
        specs = set(state.find(secondary_indexes.IN_NAMESPACE["specs"], *namespaces))
        rows, by_owner = getattr(state, table), state.task_ids_by_app if table == "tasks" else state.run_ids_by_owner
        keys = ((owner, key) for owner in {owner for owner, _ in specs} for key in by_owner.get(owner, ()))
        return sorted(key for owner, key in keys if (owner, rows[key].revision) in specs)
    if table == "stack_backups":
        return sorted(name for name in set(namespaces) if name in state.stack_backups)
    if table == "backup_schedules":
        return state.find(secondary_indexes.SCHEDULES_BY_VOLUME, *list_keys(state, "volumes", *namespaces))
    return state.find(
        secondary_indexes.PREVIEWS_BY_STACK if table == "previews" else secondary_indexes.IN_NAMESPACE[table],
        *namespaces,
    )


def list_rows_by_label(state: State, table: str, namespace: str, label: str, value: str) -> list[Any]:
    """Return the rows of `table` in `namespace` whose `label` has `value`, sorted by key.

    Works only for labels that start with `hivemind.`.
    """
    return [
        getattr(state, table)[key] for key in state.find(secondary_indexes.BY_LABEL[table], (namespace, label, value))
    ]


def list_keys_by_name(state: State, table: str, name: str) -> list[str]:
    """Return the sorted keys of the rows of `table` that are called `name`, in any namespace."""
    return sorted(
        [*([name] if name in getattr(state, table) else []), *state.find(secondary_indexes.BY_BARE_NAME[table], name)]
    )


def _find_key_namespace(state: State, table: TableDeclaration, key: str) -> str | None:
    row = getattr(state, table.name).get(key)
    return None if row is None else find_row_namespace(state, table, row)


def find_row_namespace(state: State, table: TableDeclaration, row: Struct) -> str | None:
    """Return the namespace that `row` is in, or would be in, as a row of `table`."""
    if table.about is not None:
        return find_resource_namespace(state, table.about(row))
    return None if table.namespace is None else table.namespace(state, row)


def find_resource_namespace(state: State, resource: str) -> str | None:
    """Return the namespace of a resource. `resource` is named as in events: ``app/web``."""
    kind, _, key = resource.partition("/")
    table = _BY_KIND.get(kind)
    return None if table is None else _find_key_namespace(state, table, key)

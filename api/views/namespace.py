"""Namespaces with the numbers of their rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from msgspec import Struct

from api.auth.reach import Reach
from consensus.model.namespace import DEFAULT
from consensus.queries.namespaces import NAMED_TABLES
from consensus.store.state import State
from consensus.store.tables import find_namespace


class NamespaceItem(Struct, frozen=True):
    """A namespace, with the numbers of its apps, jobs, services, volumes, secrets and config files.

    Kinds that the client may not read in this namespace count as 0.
    """

    name: str
    apps: int
    jobs: int
    services: int
    volumes: int
    secrets: int
    config_files: int


def rows_by_namespace(state: State) -> Mapping[str, Counter[str]]:
    """Namespace → table → the number of rows. `default` always exists, others while they contain a row."""
    counts: dict[str, Counter[str]] = {DEFAULT: Counter()}
    for table in NAMED_TABLES:
        for key in getattr(state, table):
            namespace = find_namespace(state, table, key)
            if namespace is not None:
                counts.setdefault(namespace, Counter())[table] += 1
    return counts


def namespace_items(state: State, readable: Mapping[str, Reach]) -> Mapping[str, NamespaceItem]:
    """The namespaces in which the client may read at least one kind of rows, by name.

    `readable`: table → the namespaces in which the client may read its rows, for each of NAMED_TABLES.
    """

    def item(namespace: str, rows: Counter[str]) -> NamespaceItem:
        def count(table: str) -> int:
            return rows[table] if readable[table].holds(namespace) else 0

        return NamespaceItem(namespace, *map(count, NamespaceItem.__struct_fields__[1:]))

    return {
        namespace: item(namespace, rows)
        for namespace, rows in rows_by_namespace(state).items()
        if any(reach.holds(namespace) for reach in readable.values())
    }

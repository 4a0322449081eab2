"""API views of namespaces, with counts of the objects in each."""

from collections.abc import Mapping

from msgspec import Struct

from api.views.lazy_mapping import LazyMapping
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.model.namespace import DEFAULT
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.store import secondary_indexes
from consensus.store.state import State


class NamespaceItem(Struct, frozen=True):
    """A namespace, with the numbers of its apps, jobs, services, volumes, secrets and config files.

    A count is 0 if the client may not read that resource type in this namespace.
    """

    name: str
    apps: int
    jobs: int
    services: int
    volumes: int
    secrets: int
    config_files: int


def count_rows_by_namespace(state: State) -> Mapping[str, Mapping[str, int]]:
    """Return the number of rows per namespace and table.

    The `default` namespace always exists. Any other exists only while it contains a row. Backup schedules are not
    counted, because they are in the namespaces of their volumes.
    """
    tables = {table: secondary_indexes.IN_NAMESPACE[table] for table in NAMED_TABLES - {"backup_schedules"}}

    def count(namespace: str) -> dict[str, int] | None:
        counts = {table: len(state.get_indexed_keys(lookup, namespace)) for table, lookup in tables.items()}
        return counts if namespace == DEFAULT or any(counts.values()) else None

    return LazyMapping(count, lambda: {DEFAULT}.union(*map(state.list_terms, tables.values())))


def map_readable_namespaces(state: State, readable: Mapping[str, NamespaceScope]) -> Mapping[str, NamespaceItem]:
    """Return the namespaces in which the client may read at least one resource type, keyed by name.

    `readable` maps each table in NAMED_TABLES to the namespaces in which the client may read its rows.
    """

    counts = count_rows_by_namespace(state)

    def find(namespace: str) -> NamespaceItem | None:
        if namespace not in counts or not any(reach.holds(namespace) for reach in readable.values()):
            return None
        tables = NamespaceItem.__struct_fields__[1:]
        return NamespaceItem(namespace, *(counts[namespace][each] * readable[each].holds(namespace) for each in tables))

    return LazyMapping(find, lambda: counts)

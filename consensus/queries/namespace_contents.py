"""Lists what a namespace contains, for deleting it, and for deciding whether it is empty or in use.

The tables are those whose declaration has a `lifetime`.
"""

from collections.abc import Iterator

from consensus.queries.namespace_ownership import name_resource
from consensus.store.state import State
from consensus.store.table_declaration import Lifetime
from consensus.store.tables import list_keys, select_tables

CONTENTS: tuple[Lifetime, ...] = ("object", "data", "image")


def list_contents(
    state: State, *namespaces: str, lifetimes: tuple[Lifetime, ...] = CONTENTS
) -> Iterator[tuple[str, str]]:
    """Yield the table and key of everything that the current owners of `namespaces` have in them."""
    for table in select_tables(*lifetimes):
        for key in list_keys(state, table, *namespaces):
            # An image without a tag only waits for its deletion.
            is_deleted = table == "cluster_images" and not state.cluster_images[key].digest
            if not is_deleted and name_resource(table, key) not in state.retained_rows:
                yield table, key


def has_contents(state: State, namespace: str, lifetimes: tuple[Lifetime, ...] = CONTENTS) -> bool:
    return any(list_contents(state, namespace, lifetimes=lifetimes))


def has_contents_to_hand_over(state: State, namespace: str) -> bool:
    """Return whether the namespace's next owner gets its contents, and with them its history.

    What the cluster keeps after a deletion does not count, because the user believes the namespace to be empty.
    """
    contents = list_contents(state, namespace, lifetimes=("object", "data"))
    return not all(_is_leftover(state, table, key) for table, key in contents)


def _is_leftover(state: State, table: str, key: str) -> bool:
    """Return whether a row is the kept copy of a volume, or an automatic certificate, which outlives its route."""
    return table == "kept_copies" or (table == "certificates" and state.certificates[key].source != "uploaded")


def is_namespace_in_use(state: State, namespace: str) -> bool:
    """Return whether the namespace has contents, or a role or a network policy refers to it."""
    scope = f"namespace/{namespace}"
    return (
        any(permission.scope == scope for role in state.roles.values() for permission in role.permissions)
        or bool(list_keys(state, "network_policies", namespace))
        or has_contents(state, namespace)
    )

"""Resolves a permission's scope, such as ``tenant/NAME`` or ``namespace/NAME``, to a set of namespaces."""

from consensus.model.access import ANY
from consensus.store import secondary_indexes
from consensus.store.state import State


def resolve_scope(state: State, scope: str) -> frozenset[str] | None:
    """Return the namespaces that a permission's scope covers, or None for the whole cluster.

    An unknown scope matches no namespace.
    """
    kind, _, name = scope.partition("/")
    if scope == ANY:
        return None
    if kind == "tenant" and name in state.tenants:
        return frozenset(state.tenants[name].namespaces)
    return frozenset({name}) if kind == "namespace" else frozenset()


def add_preview_namespaces(state: State, namespaces: frozenset[str]) -> frozenset[str]:
    """Return `namespaces` plus the namespaces of their stacks' pull request previews."""
    if not state.previews:
        return namespaces
    keys = state.find(secondary_indexes.PREVIEWS_BY_STACK, *namespaces)
    rows = (state.previews[key] for key in keys if f"preview/{key}" not in state.retained_rows)
    return namespaces.union(row.id for row in rows if row.has_namespace and state.find_preview_tenant(row))

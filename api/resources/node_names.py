"""Resolves a node's host name, or a unique prefix of its ID, wherever a request takes a node ID."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.auth.identity import Identity
from api.http.errors import InvalidRequest
from api.http.query import Query
from consensus.authorization.access import Access, RequiredPermission
from consensus.model.node import format_node_ids, normalize_host_name, strip_id_suffix
from consensus.store.state import State

NODE_FIELDS = ("node", "node_id", "nodes")
"""The path variables, query parameters and top-level body fields that hold node IDs."""
_READ = RequiredPermission(Access.VIEW, "nodes:read")


def resolve_node_id(state: State, identity: Identity, reference: str) -> str:
    """Return the ID of the node that `reference` names, or `reference` if there is none.

    Raises InvalidRequest if it matches several nodes.
    """
    if (
        not reference
        or reference in state.nodes
        or reference in state.removed_nodes
        or identity.get_allowed_namespaces(_READ).nowhere
    ):
        return reference
    host = normalize_host_name(reference)
    found = [node_id for node_id in state.nodes if strip_id_suffix(node_id) == host]
    # A repeated `node rm web` must not go on to remove web-backup.
    if not found and all(strip_id_suffix(node_id) != host for node_id in state.removed_nodes):
        found = [node_id for node_id in state.nodes if _is_node_id_prefix(reference, node_id)]
    if len(found) > 1:
        raise InvalidRequest(f"node: expected one node, but {reference[:80]!r} matches {format_node_ids(found)}")
    return found[0] if found else reference


def resolve_nodes_in_query(state: State, identity: Identity, query: Query) -> Query:
    if query.values.keys().isdisjoint(NODE_FIELDS):
        return query
    pairs = query.values.items()
    return Query(
        (name, resolve_node_id(state, identity, text) if name in NODE_FIELDS else text) for name, text in pairs
    )


def resolve_nodes_in_body[T](state: State, identity: Identity, body: T) -> T:
    if isinstance(body, Struct) and (names := [name for name in NODE_FIELDS if name in body.__struct_fields__]):
        return replace(
            body, **{name: _resolve_node_ids_in_value(state, identity, getattr(body, name)) for name in names}
        )
    return body


def _resolve_node_ids_in_value(state: State, identity: Identity, value: Any) -> Any:
    if isinstance(value, list):
        return [_resolve_node_ids_in_value(state, identity, each) for each in value]
    return resolve_node_id(state, identity, value) if isinstance(value, str) else value


def _is_node_id_prefix(reference: str, node_id: str) -> bool:
    """Return whether `reference` is a prefix of the node ID that does not end inside a number.

    For example, node-1 is a different machine from node-10.
    """
    following = strip_id_suffix(node_id)[len(reference) :][:1]
    return node_id.startswith(reference) and not (reference[-1].isdigit() and following.isdigit())

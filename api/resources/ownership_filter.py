"""The check that hides the data of a namespace's earlier owners from a request.

Dispatch gives each request an `OwnershipFilter`. Authorisation and handlers see only the state that it returns, so a
hidden row is a missing row on every route. Handlers pass data from nodes and backups through the same filter.
"""

from collections.abc import Iterable

from msgspec import Struct

from api.auth.identity import Identity
from api.resources.name_resolution import get_read_permission
from consensus.apply.draft import Draft
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.log.entry import CommandId
from consensus.log.feature_levels import NAMESPACE_OWNERSHIPS
from consensus.model.namespace_ownership import BEGINNING, Provenance
from consensus.model.tenant import HistoryStart
from consensus.queries.namespace_ownership import belongs_to_current_owner, find_history_start, list_retained_rows
from consensus.store.state import State

_READ_ANY_HISTORY = (
    *map(get_read_permission, ("apps", "deployments", "tasks", "kept_copies", "stack_backups")),
    RequiredPermission(Access.VIEW, "logs:read"),
)


class OwnershipFilter(Struct, frozen=True):
    """Limits a request to the data of the current owner in `namespaces`, where its permissions are not cluster-wide."""

    namespaces: frozenset[str] = frozenset()

    @classmethod
    def for_scopes(cls, scopes: Iterable[NamespaceScope]) -> OwnershipFilter:
        return cls(frozenset[str]().union(*(each.namespaces or () for each in scopes)))

    @classmethod
    def for_request(cls, identity: Identity, need: RequiredPermission) -> OwnershipFilter:
        """Return the filter for a route that requires `need`.

        A cluster-wide viewer who also operates a tenant must not combine both to read an earlier owner's variables, or
        to restore its data.
        """
        if not need.permission:
            needs: tuple[RequiredPermission, ...] = (*_READ_ANY_HISTORY, VIEW_ENV)
        else:
            needs = (need,) if need.access is Access.VIEW and need.resource != "deployments" else (need, VIEW_ENV)
        return cls.for_scopes(map(identity.get_allowed_namespaces, needs))

    def allows(self, state: State, namespace: str, data: Provenance) -> bool:
        """Return whether the request may use `data`, which comes from a node or a backup."""
        return namespace not in self.namespaces or belongs_to_current_owner(state, namespace, data)

    def find_history_start(self, state: State, namespace: str | None) -> HistoryStart:
        """Return where the namespace's events, requests and metrics begin for the request."""
        return find_history_start(state, namespace) if namespace and namespace in self.namespaces else BEGINNING

    def hide_retained_rows(self, state: State) -> State:
        """Return `state` without the rows that earlier owners have left."""
        hidden = [row for namespace in self.namespaces for row in list_retained_rows(state, namespace)]
        if not hidden:
            return state
        draft = Draft(state, index=0, time_s=0.0, command_id=CommandId("filter", 0))
        for table, key in hidden:
            draft.delete_record(table, key)
        return draft.state


def may_have_retained_rows(state: State) -> bool:
    """Return whether any filter could hide a row of `state`. Most requests need no more than this check."""
    return bool(state.retained_rows or (state.tenants and state.feature_level < NAMESPACE_OWNERSHIPS))

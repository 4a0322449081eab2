"""Resolves the names in a request's path, query and body to the keys of rows in the replicated state.

`consensus.store.name_resolution` defines the rules. Clients give the namespace as ``?namespace=shop`` or as a prefix
(``shop/web``), or omit it.

Rows that the client may not see are reported as missing, so that it cannot probe for names in other namespaces:
`NameResolver.find_visible_key` finds only visible rows, and the result of `NameResolver.key` never depends on hidden
rows.

An unqualified name that is not in `default` resolves to the only visible match. For a destructive request, a match is
refused if a namesake was recently deleted, because the request is probably a repeat that was meant for that one.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache, partial

from msgspec import Struct

from api.auth.identity import Identity
from api.http.errors import InvalidRequest, NotFound
from api.resources.container_names import resolve_container_id
from api.resources.node_names import NODE_FIELDS, resolve_node_id
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import Access, RequiredPermission
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.model.floating_address import canonicalize_ip_address
from consensus.model.namespace import DEFAULT, qualify_name, split, strip_namespace
from consensus.queries.deleted_namesakes import find_deleted_namesake
from consensus.queries.namespace_authorization import NAMED_TABLES, WORKLOADS, make_namespace_lookup
from consensus.store.name_resolution import AmbiguousName, parse_name_filter, resolve_user_given_name
from consensus.store.state import State
from consensus.store.tables import TABLES, find_namespace, list_keys_by_name

_RESOURCES = {
    "backup_schedules": "volumes",
    "config_files": "config-files",
    "databases": "apps",
    "kept_copies": "volumes",
    "pipelines": "apps",
    "runs": "jobs",
    "stack_backups": "backups",
    "tasks": "containers",
}
"""The resource name that permissions use for a table, where it differs from the table's name."""
REFERENCES: Mapping[str, tuple[str, ...]] = {
    "app": WORKLOADS,
    "app_name": ("apps",),
    "job": ("jobs",),
    "service": ("services",),
    "volume": ("volumes",),
}
"""List item fields that refer to another row in the item's namespace, each with the tables of that row."""


def get_read_permission(table: str) -> RequiredPermission:
    """Return the permission needed to read the rows of `table`, which must be one of NAMESPACED_TABLES."""
    return RequiredPermission(Access.VIEW, f"{_RESOURCES.get(table, table)}:read")


@cache
def map_path_variable_tables(path: str) -> Mapping[str, str]:
    """Map each variable of a route's `path` that holds a name to its table.

    For example, ``/jobs/{name}/runs/{run_id}`` gives {"name": "jobs"}.
    """
    pairs = re.findall(r"([\w-]+)/\{(\w+)\}", path)
    # A database has the name of its app.
    tables = {variable: "apps" if part == "databases" else part.replace("-", "_") for part, variable in pairs}
    return {variable: table for variable, table in tables.items() if table in NAMED_TABLES}


class NameResolver(Struct, frozen=True):
    """Resolves the names in one request.

    Attributes:
        need: the permission that the request requires.
        namespace: the namespace for names without a prefix; None if the client gave none.
        after: the state after the earlier operations of an atomic batch, so that their new rows can be named too. Rows
            that the batch deletes keep their names until it ends, so that a repeated `delete web` does not delete
            another `web`.
        destroys_at_s: the request's time if the request is destructive, otherwise None.
        implied_namespaces: collects the namespaces other than `default` in which unqualified names were found.
    """

    identity: Identity
    need: RequiredPermission
    namespace: str | None = None
    after: State | None = None
    destroys_at_s: float | None = None
    implied_namespaces: list[str] = []

    def get_visible_namespaces(self, table: str) -> NamespaceScope:
        """Return the namespaces in which the client may read the rows of `table` or perform the requested operation."""
        return self.identity.get_allowed_namespaces(self.need) | self.identity.get_allowed_namespaces(
            get_read_permission(table)
        )

    def find_visible_key(self, state: State, table: str, reference: str) -> str | None:
        """Return the key of the row that `reference` names; None if there is none that the client may see.

        Raises:
            InvalidRequest: the name exists in several namespaces.
            NotFound: the request is destructive, and a namesake of the row was recently deleted.
        """
        key = self._resolve_including_hidden(state, table, reference)
        return (
            key if self._exists(state, table, key) and not self._is_row_hidden_from_client(state, table, key) else None
        )

    def key(self, state: State, table: str, reference: str) -> str:
        """Return the key of the row that `reference` names.

        If the client can see no such row, return the key that the name would have in the requested or default
        namespace.

        Raises:
            InvalidRequest: the name exists in several namespaces.
            NotFound: the client may see no rows of the namespace that it names, or the request is destructive and a
                namesake of the row was recently deleted.
        """
        key, visible = self._resolve_including_hidden(state, table, reference), self.get_visible_namespaces(table)
        if visible.everywhere or (
            self._exists(state, table, key) and not self._is_row_hidden_from_client(state, table, key)
        ):
            return key
        given, name = split(reference)
        namespace = given or self.namespace
        if namespace is not None and not visible.holds(namespace):
            raise _make_not_found(table, qualify_name(namespace, name))
        return qualify_name(namespace or self._fallback_namespace, name)

    def resolve_path_variables(
        self, state: State, path: str, variables: Mapping[str, str], place: RouteTargetRow | None
    ) -> dict[str, str]:
        """Return the path `variables` of a request to the route `path`, with names resolved to keys.

        Raises:
            InvalidRequest, NotFound: a name is ambiguous, or is in a namespace hidden from the client. NotFound is also
                raised if the row that `place` identifies by ID is not visible.
        """
        tables = map_path_variable_tables(path)

        def key(variable: str, value: str) -> str:
            if variable in tables:
                return self.key(state, tables[variable], value)
            if variable == "container_id":
                value = resolve_container_id(state, value, partial(self.find_visible_key, state))
            if variable in NODE_FIELDS:
                value = resolve_node_id(state, self.identity, value)
            if variable == "address":
                # Normalise the address, since IPv6 has many spellings. Invalid text matches no row, and is not found.
                with suppress(ValueError):
                    value = canonicalize_ip_address(value)
            if place is not None and place.variable == variable:
                self._require_visible_id(state, place.table, value)
            return value

        return {variable: key(variable, value) for variable, value in variables.items()}

    def _require_visible_id(self, state: State, table: str, row_id: str) -> None:
        """Raise NotFound if the row is hidden from the client, or is missing and the client cannot see all rows.

        Otherwise a handler could respond differently for a missing row, for example with an error about the request's
        body, and so reveal which rows exist.
        """
        is_missing = not self._exists(state, table, row_id) and not self.get_visible_namespaces(table).everywhere
        # Logs outlive their containers, and container IDs are random.
        if (is_missing and self.need.resource != "logs") or self._is_row_hidden_from_client(state, table, row_id):
            raise _make_not_found(table, row_id)

    def _resolve_including_hidden(self, state: State, table: str, reference: str) -> str:
        """Resolve `reference` to a key, even if the client may not see that row. Raises like `key`."""
        # Also search the namespaces that the client may only read. Otherwise `delete web` could delete a different
        # `web` from the one that the client sees.
        visible = self.get_visible_namespaces(table)
        states = [state] if self.after is None else [state, self.after]
        known = [make_namespace_lookup(one, table) for one in states]
        rows = (key for one in states for key in _list_candidate_keys(one, table, visible, reference))

        def home(key: str) -> str | None:
            return next((namespace for find in known if (namespace := find(key)) is not None), None)

        with _translate_ambiguous_name_error():
            key = resolve_user_given_name(home, rows, reference, namespace=self.namespace, sees=visible.holds)
        if self.namespace is None and split(reference)[0] is None:
            namespace = home(key)
            if namespace is not None and namespace != DEFAULT and visible.holds(namespace):
                self._reject_namesake_of_deleted_row(state, table, namespace, reference)
                self.implied_namespaces.append(namespace)
        return key

    def _reject_namesake_of_deleted_row(self, state: State, table: str, namespace: str, name: str) -> None:
        """Raise NotFound if a destructive request may have been meant for a deleted row instead of this one."""
        if self.destroys_at_s is None:
            return
        visible = self.get_visible_namespaces(table)
        deleted = find_deleted_namesake(state, table, namespace, name, visible=visible, now_s=self.destroys_at_s)
        if deleted is not None:
            raise NotFound(
                f"the {TABLES[table].kind.replace('-', ' ')} {name!r} in namespace {deleted.namespace!r} was deleted;"
                f" for the one in {namespace!r}, add ?namespace={namespace}, or `-n {namespace}` in the CLI"
            )

    def _exists(self, state: State, table: str, key: str) -> bool:
        return key in getattr(state, table) or (self.after is not None and key in getattr(self.after, table))

    def _is_row_hidden_from_client(self, state: State, table: str, key: str) -> bool:
        """Return whether the row exists but the client may not see it. Rows created by its own batch are not hidden."""
        visible = self.get_visible_namespaces(table)
        return (
            not visible.everywhere
            and key in getattr(state, table)
            and not visible.holds(find_namespace(state, table, key))
        )

    @property
    def _fallback_namespace(self) -> str:
        """The namespace to assume for a missing row if the client names none.

        The client may perform the request's operation in that namespace.
        """
        allowed = self.identity.get_allowed_namespaces(self.need).namespaces or {DEFAULT}
        return DEFAULT if DEFAULT in allowed else min(allowed)


def _make_not_found(table: str, name: str) -> NotFound:
    """Return the error for a missing row, worded exactly like the handlers' own error."""
    return NotFound(f"there is no {TABLES[table].kind.replace('-', ' ')} {name!r}")


class FilterNameResolver(Struct, frozen=True):
    """Resolves the names in list filters, such as ``?app=web``.

    Attributes:
        reach: the scope in which the client may see the filtered rows.
        namespace: the namespace in which unqualified names are looked up; None if the client gave none.
    """

    state: State
    reach: NamespaceScope
    namespace: str | None = None

    def resolve_filter_name(self, tables: tuple[str, ...], reference: str) -> tuple[str | None, str]:
        """Resolve `reference` to the namespace and unqualified name of a row in `tables`.

        The namespace is None if no such row exists, in which case the name matches in every namespace.

        Raises:
            InvalidRequest: several namespaces have a row of this name.
        """
        home = make_namespace_lookup(self.state, *tables)
        keys = (key for table in tables for key in _list_candidate_keys(self.state, table, self.reach, reference))
        with _translate_ambiguous_name_error():
            return parse_name_filter(home, keys, reference, namespace=self.namespace, sees=self.reach.holds)


def _list_candidate_keys(state: State, table: str, visible: NamespaceScope, reference: str) -> Iterable[str]:
    """Return a superset of the keys of the visible rows that `reference` may name."""
    name = strip_namespace(reference)
    if visible.namespaces is None:
        return list_keys_by_name(state, table, name) if table in NAMED_TABLES else getattr(state, table)
    return [name, *(qualify_name(namespace, name) for namespace in visible.namespaces)]


@contextmanager
def _translate_ambiguous_name_error() -> Iterator[None]:
    """Convert an AmbiguousName in the block to InvalidRequest."""
    try:
        yield
    except AmbiguousName as error:
        candidates = ", ".join(error.candidates)
        raise InvalidRequest(
            f"{error.name!r} is in several namespaces: {candidates}; say which one you mean with namespace="
        ) from None

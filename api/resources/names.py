"""Resolves the names in paths, queries and bodies of requests to keys of rows.

`consensus.store.names` has the rules. Clients give the namespace as ``?namespace=shop`` or as a prefix (``shop/web``),
or leave it out.

Rows that the client may not see are answered as missing ones, so that names elsewhere cannot be guessed: `Names.find`
finds only what the client may see, and `Names.key` depends on no other rows.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache, partial

from msgspec import Struct

from api.auth.identity import Identity
from api.http.errors import InvalidRequest, NotFound
from api.resources.container_names import resolve_container_id
from api.resources.node_names import NODE_FIELDS, resolve_node
from api.resources.subject import Subject
from consensus.model.address import parse_address
from consensus.model.namespace import DEFAULT, qualified, short, split
from consensus.queries.namespaces import NAMED_TABLES, WORKLOADS, map_namespaces
from consensus.rights.access import Access, Need
from consensus.rights.reach import Reach
from consensus.store.names import AmbiguousName, parse_name_filter, resolve_typed_name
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
"""Table → resource in its permissions, if the names differ."""
REFERENCES: Mapping[str, tuple[str, ...]] = {
    "app": WORKLOADS,
    "app_name": ("apps",),
    "job": ("jobs",),
    "service": ("services",),
    "volume": ("volumes",),
}
"""Fields of list items that hold the name of a row of these tables, which is in the item's own namespace."""


def get_read_need(table: str) -> Need:
    """Return the permission to read the rows of `table`, one of NAMESPACED_TABLES."""
    return Need(Access.VIEW, f"{_RESOURCES.get(table, table)}:read")


@cache
def map_named_variables(path: str) -> Mapping[str, str]:
    """Map the variables of a route's `path` that hold names to their tables: {"name": "jobs"} for
    ``/jobs/{name}/runs/{run_id}``."""
    pairs = re.findall(r"([\w-]+)/\{(\w+)\}", path)
    # A database has the name of its app.
    tables = {variable: "apps" if part == "databases" else part.replace("-", "_") for part, variable in pairs}
    return {variable: table for variable, table in tables.items() if table in NAMED_TABLES}


class Names(Struct, frozen=True):
    """Resolves the names in one request.

    Attributes:
        need: the permission that the operation needs.
        namespace: the namespace of names without a prefix; None if the client gave none.
        after: the state after the earlier operations of an atomic batch, whose new rows can be named too. Rows that the
            batch deletes keep their names until its end, so that `delete web` twice does not delete another `web`.
    """

    identity: Identity
    need: Need
    namespace: str | None = None
    after: State | None = None

    def sees(self, table: str) -> Reach:
        """Return the namespaces where the client may read the rows of `table`, or perform the operation."""
        return self.identity.reach(self.need) | self.identity.reach(get_read_need(table))

    def find(self, state: State, table: str, reference: str) -> str | None:
        """Return the key of the row that `reference` names; None if there is none that the client may see.

        Raises:
            InvalidRequest: the name exists in several namespaces.
        """
        key = self._resolve_any(state, table, reference)
        return key if self._exists(state, table, key) and not self._hides(state, table, key) else None

    def key(self, state: State, table: str, reference: str) -> str:
        """Return the key of the row that `reference` names.

        If the client sees no such row, a key that is not in `table`.

        Raises:
            InvalidRequest: the name exists in several namespaces.
            NotFound: the client may see no rows of the namespace that it names.
        """
        key, visible = self._resolve_any(state, table, reference), self.sees(table)
        if visible.everywhere or (self._exists(state, table, key) and not self._hides(state, table, key)):
            return key
        given, name = split(reference)
        namespace = given or self.namespace
        if namespace is not None and not visible.holds(namespace):
            raise _make_not_found(table, qualified(namespace, name))
        return qualified(namespace or self._usual, name)

    def keys(self, state: State, path: str, variables: Mapping[str, str], place: Subject | None) -> dict[str, str]:
        """Return the `variables` of a request to the route `path`, with names replaced by keys.

        Raises:
            InvalidRequest, NotFound: as `key`. NotFound also if the client sees no row with the id of `place`.
        """
        tables = map_named_variables(path)

        def key(variable: str, value: str) -> str:
            if variable in tables:
                return self.key(state, tables[variable], value)
            if variable == "container_id":
                value = resolve_container_id(state, value, partial(self.find, state))
            if variable in NODE_FIELDS:
                value = resolve_node(state, self.identity, value)
            if variable == "address":
                # An IPv6 address has many spellings. Other text names no row, and is not found.
                with suppress(ValueError):
                    value = parse_address(value)
            if place is not None and place.variable == variable:
                self._require_id(state, place.table, value)
            return value

        return {variable: key(variable, value) for variable, value in variables.items()}

    def _require_id(self, state: State, table: str, row_id: str) -> None:
        """Raise NotFound if the client may not see the row, and for those who may not see all rows also if there is
        none: handlers could answer otherwise, for example about the request's body."""
        is_missing = not self._exists(state, table, row_id) and not self.sees(table).everywhere
        # Logs are kept longer than their containers, whose ids are random.
        if (is_missing and self.need.resource != "logs") or self._hides(state, table, row_id):
            raise _make_not_found(table, row_id)

    def _resolve_any(self, state: State, table: str, reference: str) -> str:
        """Return the key that `reference` means, also if the client may not see the row. Raises InvalidRequest."""
        # Search also the namespaces that the client may only read. Otherwise `delete web` could delete another `web`
        # than the one that the client sees.
        visible = self.sees(table)
        states = [state] if self.after is None else [state, self.after]
        known = [map_namespaces(one, table) for one in states]
        rows = (key for one in states for key in _list_candidates(one, table, visible, reference))

        def home(key: str) -> str | None:
            return next((namespace for find in known if (namespace := find(key)) is not None), None)

        with _refuse_ambiguity():
            return resolve_typed_name(home, rows, reference, namespace=self.namespace, sees=visible.holds)

    def _exists(self, state: State, table: str, key: str) -> bool:
        return key in getattr(state, table) or (self.after is not None and key in getattr(self.after, table))

    def _hides(self, state: State, table: str, key: str) -> bool:
        """Return whether the row exists, but not for the client. Rows that its batch creates are none of these."""
        visible = self.sees(table)
        return (
            not visible.everywhere
            and key in getattr(state, table)
            and not visible.holds(find_namespace(state, table, key))
        )

    @property
    def _usual(self) -> str:
        """The namespace of missing rows for which the client names none: one where it may perform the operation."""
        allowed = self.identity.reach(self.need).namespaces or {DEFAULT}
        return DEFAULT if DEFAULT in allowed else min(allowed)


def _make_not_found(table: str, name: str) -> NotFound:
    """Return the error for a missing row, which is the same as the handlers'."""
    return NotFound(f"there is no {TABLES[table].kind.replace('-', ' ')} {name!r}")


class Selector(Struct, frozen=True):
    """What names mean in filters, such as ``?app=web``.

    Attributes:
        reach: where the client may see the filtered rows.
        namespace: where bare names are looked for; None where the client says nothing.
    """

    state: State
    reach: Reach
    namespace: str | None = None

    def select(self, tables: tuple[str, ...], reference: str) -> tuple[str | None, str]:
        """Return the namespace and the bare name of the row of `tables` that `reference` means.

        The namespace is None where there is no such row: then the name matches in every namespace.

        Raises:
            InvalidRequest: rows of several namespaces have this name.
        """
        home = map_namespaces(self.state, *tables)
        keys = (key for table in tables for key in _list_candidates(self.state, table, self.reach, reference))
        with _refuse_ambiguity():
            return parse_name_filter(home, keys, reference, namespace=self.namespace, sees=self.reach.holds)


def _list_candidates(state: State, table: str, visible: Reach, reference: str) -> Iterable[str]:
    """Return keys among which are those of all visible rows that `reference` may name."""
    name = short(reference)
    if visible.namespaces is None:
        return list_keys_by_name(state, table, name) if table in NAMED_TABLES else getattr(state, table)
    return [name, *(qualified(namespace, name) for namespace in visible.namespaces)]


@contextmanager
def _refuse_ambiguity() -> Iterator[None]:
    """Raise an AmbiguousName as InvalidRequest."""
    try:
        yield
    except AmbiguousName as error:
        candidates = ", ".join(error.candidates)
        raise InvalidRequest(
            f"{error.name!r} is in several namespaces: {candidates}; say which one you mean with namespace="
        ) from None

"""A sorted index of a table's keys for API lists, updated incrementally as the table changes."""

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Sequence
from itertools import chain
from typing import Any

from consensus.store.persistent_map import EMPTY, Map
from consensus.store.state import State
from consensus.store.tables import TABLES

Rank = Callable[[Any], tuple[Any, ...]]
"""A function that returns a row's sort key. Ties are broken by the row's key."""
_MAX_INCREMENTAL_CHANGES = 200
"""Up to this many changed rows are repositioned one by one. Beyond that, sorting everything is faster."""


class OrderedKeys:
    """A table's keys in list order, both overall and per namespace.

    Each update reads only the rows that differ from the previous State, so States may be passed in any order. The
    previous State's table is kept in memory. This class is not thread-safe. A row's namespace must not change unless
    the row itself does.
    """

    def __init__(self, table: str, rank: Rank) -> None:
        self._table, self._rank = TABLES[table], rank
        self._rows: Map[str, Any] = EMPTY
        self._places: dict[str, tuple[Any, ...]] = {}
        """The sort position of each key: its rank, the key and its namespace."""
        self._lists: dict[str | None, list[str]] = {}
        """The sorted keys per namespace, with all keys under None. A list is never mutated once it has been
        returned.
        """

    def list_sorted_keys(self, state: State, namespaces: Collection[str] | None) -> Sequence[str]:
        """Return the sorted keys of the rows in `namespaces`, or of all rows if that is None."""
        self._update_from(state)
        if namespaces is None:
            return self._lists.get(None, ())
        lists = [self._lists[name] for name in namespaces if name in self._lists]
        return lists[0] if len(lists) == 1 else sorted(chain(*lists), key=self._places.__getitem__)

    def _update_from(self, state: State) -> None:
        rows: Map[str, Any] = getattr(state, self._table.name)
        places = ((key, self._compute_sort_position(state, key, rows.get(key))) for key in rows.diff(self._rows))
        moved = {key: place for key, place in places if place != self._places.get(key)}
        if len(moved) > _MAX_INCREMENTAL_CHANGES:
            self._sort_all(moved)
        else:
            self._reposition_keys(moved)
        self._rows = rows

    def _compute_sort_position(self, state: State, key: str, row: Any) -> tuple[Any, ...] | None:
        if row is None:
            return None
        find_namespace = self._table.namespace
        return *self._rank(row), key, None if find_namespace is None else find_namespace(state, row)

    def _sort_all(self, moved: dict[str, tuple[Any, ...] | None]) -> None:
        self._places = {key: place for key, place in (self._places | moved).items() if place is not None}
        self._lists = {}
        for *_, key, namespace in sorted(self._places.values()):
            for name in {None, namespace}:
                self._lists.setdefault(name, []).append(key)

    def _reposition_keys(self, moved: dict[str, tuple[Any, ...] | None]) -> None:
        copies: dict[str | None, list[str]] = {}

        def copy_lists(place: tuple[Any, ...]) -> list[list[str]]:
            names = {None, place[-1]}
            copies.update({name: list(self._lists.get(name, ())) for name in names - copies.keys()})
            return [copies[name] for name in names]

        for key, place in moved.items():
            if (old := self._places.get(key)) is not None:
                for keys in copy_lists(old):
                    del keys[bisect_left(keys, old, key=self._places.__getitem__)]
                del self._places[key]
            if place is not None:
                self._places[key] = place
                for keys in copy_lists(place):
                    insort(keys, key, key=self._places.__getitem__)
        for name, keys in copies.items():
            if keys:
                self._lists[name] = keys
            else:
                self._lists.pop(name, None)

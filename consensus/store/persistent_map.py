"""A persistent (immutable) mapping whose modified copies share most of their memory with the original.

Entries are sharded over dicts by key hash. A change copies one shard and the list of shards, so both are kept near the
square root of the number of entries. Lookups and iteration run at the speed of `dict`. A map that has grown to four
times its size is resharded, which takes as long as building it.

Existing libraries either have no wheels for current Python versions, or iterate many times more slowly.
"""

from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from itertools import chain, compress, filterfalse, repeat
from operator import is_not
from typing import Any, overload

SMALL = 32
"""Maps with at most this many entries use a single shard."""
_new = object.__new__
_MISSING = sentinel("_MISSING")


class Map[K, V](Mapping[K, V]):
    """An immutable mapping, constructed like `dict`. Its iteration order is arbitrary and differs between nodes."""

    __slots__ = ("_mask", "_shards", "_size")
    _mask: int
    _shards: list[dict[K, V]]
    _size: int

    def __init__(self, entries: Mapping[K, V] | Iterable[tuple[K, V]] = (), /, **named: V) -> None:
        whole: dict[K, V] = dict(entries, **named)
        self._size = size = len(whole)
        if size <= SMALL:
            self._mask, self._shards = 0, [whole]
            return
        self._mask = mask = (2 << size.bit_length() // 2) - 1
        self._shards = [{} for _ in range(mask + 1)]
        shards = self._shards
        for key, value in whole.items():
            shards[hash(key) & mask][key] = value

    def __getitem__(self, key: K) -> V:
        return self._shards[hash(key) & self._mask][key]

    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get[D](self, key: K, default: V | D, /) -> V | D: ...
    def get(self, key: K, default: Any = None, /) -> Any:
        return self._shards[hash(key) & self._mask].get(key, default)

    def __contains__(self, key: object) -> bool:
        return key in self._shards[hash(key) & self._mask]

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._shards) if self._mask else iter(self._shards[0])

    def keys(self) -> KeysView[K]:
        return _Keys(self) if self._mask else self._shards[0].keys()

    def values(self) -> ValuesView[V]:
        return _Values(self) if self._mask else self._shards[0].values()

    def items(self) -> ItemsView[K, V]:
        return _Items(self) if self._mask else self._shards[0].items()

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Map):
            return NotImplemented
        if self._mask == other._mask:
            # Lists compare their members by identity first, so shared dicts cost nothing.
            return self._shards == other._shards
        return self._size == other._size and dict(self.items()) == dict(other.items())

    def __hash__(self) -> int:
        return hash(frozenset(self.items()))

    def __repr__(self) -> str:
        return f"Map({dict(self.items())!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        # Hashes differ between processes, so pickle the items and not the shards.
        return Map, (dict(self.items()),)

    def set(self, key: K, value: V) -> Map[K, V]:
        """Return a copy with `key` set to `value`, or this map itself if it already holds that same object."""
        mask, size = self._mask, self._size
        place = hash(key) & mask
        shard = self._shards[place]
        if key not in shard:
            size += 1
            if size > SMALL and size > mask * mask:
                return Map(chain(self.items(), [(key, value)]))
        elif shard[key] is value:
            return self
        changed: Map[K, V] = _new(Map)
        changed._mask, changed._size = mask, size
        changed._shards = shards = self._shards.copy()
        shards[place] = shard = shard.copy()
        shard[key] = value
        return changed

    def delete(self, key: K) -> Map[K, V]:
        """Return a copy without `key`. Raises `KeyError` if the key is missing."""
        mask = self._mask
        place = hash(key) & mask
        changed: Map[K, V] = _new(Map)
        changed._mask, changed._size = mask, self._size - 1
        changed._shards = shards = self._shards.copy()
        shards[place] = shard = shards[place].copy()
        del shard[key]
        return Map(changed.items()) if 4 * changed._size < mask else changed

    def update(self, entries: Mapping[K, V]) -> Map[K, V]:
        """Return a copy with `entries` added or replaced."""
        changed = self
        for key, value in entries.items():
            changed = changed.set(key, value)
        return changed

    def diff(self, before: Map[K, V]) -> list[K]:
        """Return the keys that were added, removed or changed (by identity) since `before`, in any order.

        Shared shards are skipped, so this costs about as much as the changes did.
        """
        if self is before:
            return []
        pairs: Iterable[tuple[dict[K, V], dict[K, V]]]
        if self._mask == before._mask:
            differs = map(is_not, self._shards, before._shards, strict=True)
            pairs = compress(zip(self._shards, before._shards, strict=True), differs)
        else:
            pairs = [(dict(self.items()), dict(before.items()))]
        keys: list[K] = []
        for new, old in pairs:
            keys += compress(new, map(is_not, new.values(), map(old.get, new, repeat(_MISSING)), strict=True))
            keys += filterfalse(new.__contains__, old)
        return keys


EMPTY: Map[Any, Any] = Map()


class _Keys[K](KeysView[K]):
    __slots__ = ()
    _mapping: Map[K, Any]

    def __iter__(self) -> Iterator[K]:
        return iter(self._mapping)


class _Values[V](ValuesView[V]):
    __slots__ = ()
    _mapping: Map[Any, V]

    def __iter__(self) -> Iterator[V]:
        return chain.from_iterable(map(dict.values, self._mapping._shards))


class _Items[K, V](ItemsView[K, V]):
    __slots__ = ()
    _mapping: Map[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return chain.from_iterable(map(dict.items, self._mapping._shards))

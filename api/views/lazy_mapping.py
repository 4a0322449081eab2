"""A lazy mapping that computes each value on first access."""

from collections.abc import Callable, Iterable, Iterator, Mapping


class LazyMapping[K, V](Mapping[K, V]):
    """A read-only mapping that computes each value on first access, and caches it.

    Used for views of the cluster state, from which most requests need only one entry.

    Args:
        find: returns the value for a key, or None if the key is absent.
        list_candidates: returns distinct keys that include every key with a value. It may include absent keys.
    """

    def __init__(self, find: Callable[[K], V | None], list_candidates: Callable[[], Iterable[K]]) -> None:
        self._find = find
        self._list_candidates = list_candidates
        self._found: dict[K, V | None] = {}

    def __getitem__(self, key: K) -> V:
        if key not in self._found:
            self._found[key] = self._find(key)
        if (value := self._found[key]) is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[K]:
        return filter(self.__contains__, self._list_candidates())

    def __len__(self) -> int:
        return sum(1 for _ in self)

"""A cache of values derived from immutable objects. An entry is valid while its source is the same object."""

from collections.abc import Callable, Hashable
from itertools import islice

MAX_ENTRIES = 10_000


class SourceIdentityCache[S, T]:
    """A bounded cache with one value per key, which is recomputed when the key's source is a different object.

    Rows of the replicated state are immutable, so the same object always yields the same value.

    Args:
        one_source: set this for sources that supersede each other, such as States. A new source then evicts all values
            of the previous one, which would otherwise keep it in memory.
    """

    def __init__(self, *, most: int = MAX_ENTRIES, one_source: bool = False) -> None:
        self._made: dict[Hashable, tuple[S, T]] = {}
        self._most = most
        self._one_source = one_source

    def get(self, key: Hashable, source: S, make: Callable[[], T]) -> T:
        known = self.find(key, source)
        return self.store(key, source, make()) if known is None else known

    def find(self, key: Hashable, source: S) -> T | None:
        known = self._made.get(key)
        return known[1] if known is not None and known[0] is source else None

    def store(self, key: Hashable, source: S, made: T) -> T:
        if self._one_source and self._made and next(iter(self._made.values()))[0] is not source:
            self._made.clear()
        if key not in self._made and len(self._made) >= self._most:
            del self._made[next(iter(self._made))]
        self._made[key] = (source, made)
        return made

    def trim(self, most: int) -> None:
        """Evict the oldest values until at most `most` remain."""
        for key in list(islice(self._made, max(0, len(self._made) - most))):
            del self._made[key]

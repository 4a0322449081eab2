"""Randomised round-robin selection of probe and gossip targets (SWIM §4.3).

For probes, this bounds the time until a failed member is probed. For gossip, it spreads the few transmissions of each
update over different members. A new member is inserted at a random position, and the order is shuffled after each
round.
"""

from collections.abc import Callable

from membership.randomness import Randomness


class Rotation:
    """A shuffled list of member names in which each name comes up once per round."""

    def __init__(self, rng: Randomness) -> None:
        self._rng = rng
        self._names: list[str] = []
        self._known: set[str] = set()
        self._next = 0

    def add(self, name: str) -> None:
        """Insert a member at a random position. Does nothing if it is already in the order."""
        if name in self._known:
            return
        self._known.add(name)
        place = self._rng.randrange(len(self._names) + 1)
        self._names.insert(place, name)
        if place < self._next:
            self._next += 1

    def forget(self, name: str) -> None:
        """Remove a member."""
        if name in self._known:
            self._known.remove(name)
            place = self._names.index(name)
            del self._names[place]
            if place < self._next:
                self._next -= 1

    def next(self, wanted: Callable[[str], bool]) -> str | None:
        """Return the next member name for which `wanted` is true, or None."""
        for _ in range(len(self._names) + 1):
            if self._next >= len(self._names):
                self._rng.shuffle(self._names)
                self._next = 0
                continue
            name = self._names[self._next]
            self._next += 1
            if wanted(name):
                return name
        remaining = [name for name in self._names if wanted(name)]
        return remaining[0] if remaining else None

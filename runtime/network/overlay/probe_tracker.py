"""Count consecutive unanswered probes for the overlay network's connectivity checks. Does no I/O."""

from collections.abc import Callable, Iterable


class ProbeTracker[Key]:
    """Counts consecutive misses for each probe key.

    Probes are sent in rounds, and a response counts only if it arrives before its round ends.
    """

    def __init__(self) -> None:
        self._pending: set[Key] = set()
        self._missed: dict[Key, int] = {}

    def end_round(self, is_relevant: Callable[[Key], bool]) -> None:
        """Count the unanswered probes as missed, and drop the counts of keys that are no longer relevant."""
        for key in self._pending:
            self._missed[key] = self._missed.get(key, 0) + 1
        self._pending = set()
        self._missed = {key: count for key, count in self._missed.items() if is_relevant(key)}

    def begin_round(self, keys: Iterable[Key]) -> None:
        self._pending = set(keys)

    def record_response(self, key: Key) -> bool:
        """Record a response and reset the count of `key`. Returns False if the response is late or unexpected."""
        if key not in self._pending:
            return False
        self.reset(key)
        return True

    def reset(self, key: Key) -> None:
        self._pending.discard(key)
        self._missed.pop(key, None)

    def count_misses(self, key: Key) -> int:
        """Return how many consecutive probes for `key` got no response."""
        return self._missed.get(key, 0)

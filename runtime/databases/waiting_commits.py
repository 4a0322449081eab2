"""Track how long a PostgreSQL server's commits have been waiting for a synchronous standby."""

from collections.abc import Iterable

import trio


class WaitingCommits:
    def __init__(self) -> None:
        self._since_s: dict[str, float] = {}

    def record_waiting(self, waiters: Iterable[str]) -> None:
        """Record the set of commits that are waiting now, each identified by a unique key."""
        now_s = trio.current_time()
        self._since_s = {key: self._since_s.get(key, now_s) for key in waiters}

    @property
    def longest_wait_s(self) -> float:
        """How long ago the oldest waiting commit was first seen. This keeps growing if polling stops."""
        return trio.current_time() - min(self._since_s.values()) if self._since_s else 0.0

    def list_older_than(self, age_s: float) -> list[str]:
        return sorted(key for key, since_s in self._since_s.items() if trio.current_time() - since_s > age_s)

    def __contains__(self, key: str) -> bool:
        return key in self._since_s

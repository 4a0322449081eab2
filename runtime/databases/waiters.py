"""Measures for how long the commits of a server have been waiting for a standby."""

from __future__ import annotations

from collections.abc import Iterable

import trio


class Waiters:
    def __init__(self) -> None:
        self._since_s: dict[str, float] = {}

    def note(self, waiters: Iterable[str]) -> None:
        """Take the commits that wait now, each by a key that no other commit has."""
        now_s = trio.current_time()
        self._since_s = {key: self._since_s.get(key, now_s) for key in waiters}

    @property
    def longest_s(self) -> float:
        """The time since the oldest of them was first seen. It grows while nobody can look again."""
        return trio.current_time() - min(self._since_s.values()) if self._since_s else 0.0

    def list_older(self, age_s: float) -> list[str]:
        return sorted(key for key, since_s in self._since_s.items() if trio.current_time() - since_s > age_s)

    def __contains__(self, key: str) -> bool:
        return key in self._since_s

"""Tracks the names of changed apps and jobs separately for each of the orchestrator's reconcilers."""

from collections.abc import Iterable


class ChangedNames:
    """One set of unread changed names per reader, so that each reader sees each change once, at its own pace."""

    def __init__(self, readers: Iterable[str]) -> None:
        self._unread: dict[str, set[str]] = {reader: set() for reader in readers}

    def add(self, names: Iterable[str]) -> None:
        names = frozenset(names)
        for unread in self._unread.values():
            unread |= names

    def pop_unread(self, reader: str) -> frozenset[str]:
        """Return and clear the names that were added since `reader` last called this."""
        names = frozenset(self._unread[reader])
        self._unread[reader].clear()
        return names

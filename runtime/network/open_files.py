"""The share of the daemon's open files that published ports may take."""

from __future__ import annotations

import errno
import resource

_MIN_RESERVE = 384
"""Files that stay free for the log, peers, API clients and the engine, whatever is published."""
_GROUP_SHARE = 0.8


class FileBudget:
    """Counts the sockets of ports. The limit is read at each use: `prlimit` can raise it for a running daemon."""

    def __init__(self) -> None:
        self.used = 0

    def take(self, count: int, *, for_group: bool = False) -> None:
        """Counts `count` more files. Raises OSError (EMFILE) if they exceed the budget.

        The ports of groups get only a part of it, so that a large range does not close the ports of other apps.
        """
        limit = self._limit()
        budget = limit - min(limit // 2, max(_MIN_RESERVE, limit // 4))
        if self.used + count > budget * (_GROUP_SHARE if for_group else 1):
            raise OSError(errno.EMFILE, f"the daemon's limit of {limit} open files is too low")
        self.used += count

    def give_back(self, count: int) -> None:
        self.used -= count

    def _limit(self) -> int:
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]

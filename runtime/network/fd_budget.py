"""A budget that limits how many of the daemon's file descriptors the published ports may use."""

import errno
import resource

_MIN_RESERVE = 384
"""The minimum number of file descriptors reserved for the log, peers, API clients and the engine."""
_GROUP_SHARE = 0.8


class FileDescriptorBudget:
    """Counts the sockets of published ports against the daemon's open-file limit.

    The limit is read on every use, because `prlimit` can raise it for a running daemon.
    """

    def __init__(self) -> None:
        self.used = 0

    def acquire(self, count: int, *, for_group: bool = False) -> None:
        """Charge `count` more file descriptors. Raises OSError (EMFILE) if that would exceed the budget.

        Port groups get only part of the budget, so that a large port range cannot keep other apps' ports closed.
        """
        limit = self._read_open_file_limit()
        budget = limit - min(limit // 2, max(_MIN_RESERVE, limit // 4))
        if self.used + count > budget * (_GROUP_SHARE if for_group else 1):
            raise OSError(errno.EMFILE, f"the daemon's limit of {limit} open files is too low")
        self.used += count

    def release(self, count: int) -> None:
        self.used -= count

    def _read_open_file_limit(self) -> int:
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]

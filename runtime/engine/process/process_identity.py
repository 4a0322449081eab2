"""Identify processes that are not children of the daemon, despite pid reuse, and wait for them to exit."""

import os
from pathlib import Path

import anyio
from msgspec import Struct

from runtime.system_calls import open_pidfd

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


class ProcessIdentity(Struct, frozen=True):
    """A pid together with the process's start time, so that a reused pid can be recognized.

    The start time is in clock ticks since the boot `boot_id`.
    """

    pid: int
    start_ticks: int
    boot_id: str

    def alive(self) -> bool:
        """Return whether the process is still running. A zombie counts as exited."""
        try:
            stat = Path(f"/proc/{self.pid}/stat").read_bytes()
        except FileNotFoundError, ProcessLookupError:
            return False
        # Parse from the end of the command's name, which may contain any character. The state is field 3 of the whole
        # line, and the start time is field 22.
        fields = stat.rpartition(b")")[2].split()
        if fields[0] in (b"Z", b"X") or int(fields[19]) != self.start_ticks:
            return False
        return self.is_of_this_boot

    @property
    def is_of_this_boot(self) -> bool:
        """Whether the machine has not been rebooted since the process started."""
        return _BOOT_ID.read_text().strip() == self.boot_id

    def open(self) -> int | None:
        """Open a pidfd that becomes readable when the process exits, or return None if it has already exited.

        The caller must close it.
        """
        try:
            fd = open_pidfd(self.pid)
        except ProcessLookupError:
            return None
        # The pid may have been reused before the pidfd was opened, but not since. So check the identity now.
        if self.alive():
            return fd
        os.close(fd)
        return None


async def wait_for_exit(process: ProcessIdentity) -> None:
    """Return when the process has exited."""
    fd = process.open()
    if fd is None:
        return
    try:
        await anyio.wait_readable(fd)
    finally:
        os.close(fd)

"""Detects kernel OOM kills caused by this node, or all of its containers together, running out of memory.

A container that exceeds its own limit does not count. The kernel log covers the whole machine. Cgroups cover the
containers' shared limit, and a machine that is itself a container with a limit.

Sources: Linux, Documentation/ABI/testing/dev-kmsg and mm/oom_kill.c; admin guide, cgroup-v2 ("memory.events.local") and
cgroup-v1/memory ("OOM Control").
"""

import os
import re
import time
from contextlib import suppress
from pathlib import Path

import structlog
from msgspec import Struct

from runtime.engine.cgroups import Cgroups
from runtime.engine.system_reserve import GROUP, SLICE

log = structlog.get_logger()

LOOK_BACK_S = 120.0
"""How far back to search the kernel log. This covers the time from a daemon's kill to the next daemon's start."""
_KILL = re.compile(
    rb"^[0-7],\d+,(\d+),[^;\n]*;Out of memory[^:\n]*: Killed process \d+ \(([^\n]{1,64}?)\) ", re.MULTILINE
)
"""Matches a machine-wide OOM kill in the kernel log.

It excludes records with a priority above 7, which come from user programs. It also excludes kills at a cgroup's limit,
which start with "Memory cgroup".
"""
_RECORD_BYTES = 8192


class OomKill(Struct, frozen=True):
    """One out-of-memory kill.

    `of_containers` says whether the containers' shared limit was reached. `process` is the killed process's name, if
    known.
    """

    of_containers: bool
    process: str = ""


class OomKillDetector:
    """Watches for OOM kills until `close` is called.

    With `look_back`, it also finds machine-wide kills from the preceding `LOOK_BACK_S` seconds.
    """

    def __init__(self, *, look_back: bool, cgroups: Cgroups | None = None, kernel_log: str = "/dev/kmsg") -> None:
        cgroups = cgroups or Cgroups()
        if not cgroups.is_unified:
            # Version 1 notifies only subscribers, so a kill between the group's creation and the next poll is missed.
            try:
                cgroups.create("memory", GROUP)
            except OSError as error:
                log.info("cgroup_not_watched", cgroup=GROUP, reason=str(error))
        counter = _CgroupV2OomWatch if cgroups.is_unified else _CgroupV1OomWatch
        self._machine, *self._containers = (counter(cgroups.folder("memory", group)) for group in ("", GROUP, SLICE))
        self._since_s = time.monotonic() - LOOK_BACK_S if look_back else 0.0
        self._log: int | None = None
        try:
            self._log = os.open(kernel_log, os.O_RDONLY | os.O_NONBLOCK)
            if not look_back:
                os.lseek(self._log, 0, os.SEEK_END)
        except OSError as error:
            log.info("kernel_log_not_read", reason=str(error), effect="no alert if the machine runs out of memory")

    def poll(self) -> OomKill | None:
        """Return the most informative kill since the last call, or None. Reads only kernel memory, not the disk."""
        process, of_machine = self._read_killed_process_from_kmsg(), self._machine.poll()
        of_containers = [counter.poll() for counter in self._containers]
        if process or of_machine:
            return OomKill(of_containers=False, process=process)
        return OomKill(of_containers=True) if any(of_containers) else None

    def _read_killed_process_from_kmsg(self) -> str:
        process = ""
        while self._log is not None:
            try:
                record = os.read(self._log, _RECORD_BYTES)
            except BrokenPipeError:
                continue  # The kernel has overwritten records that were not read yet.
            except BlockingIOError:
                break
            if not record:
                break
            for at_us, name in _KILL.findall(record):
                if int(at_us) / 1e6 >= self._since_s:
                    process = name.decode(errors="replace")
        return process

    def close(self) -> None:
        for counter in (self._machine, *self._containers):
            counter.close()
        if self._log is not None:
            os.close(self._log)


class _CgroupV2OomWatch:
    """Detects when a cgroup v2 group reaches its own memory limit. The group may be created or removed at any time."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "memory.events.local"
        self._count = self._read_oom_count()

    def _read_oom_count(self) -> int:
        try:
            lines = self._file.read_text().splitlines()
        except OSError:
            return 0
        return next((int(line.split()[1]) for line in lines if line.startswith("oom ")), 0)

    def poll(self) -> bool:
        before, self._count = self._count, self._read_oom_count()
        return self._count > before

    def close(self) -> None:
        """Do nothing, because no file is kept open."""


class _CgroupV1OomWatch:
    """Detects when a cgroup v1 group, or one of its parent groups, reaches its memory limit.

    Version 1 has no counter, only a notification.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._events: int | None = None
        self._inode = 0
        self.poll()

    def poll(self) -> bool:
        try:
            inode = self._folder.stat().st_ino
        except OSError:
            inode = 0
        if inode != self._inode:
            # Resubscribe, because the removal of a group triggers the same notification as a kill.
            self.close()
            self._inode, self._events = inode, self._open_oom_eventfd() if inode else None
        if self._events is not None:
            with suppress(BlockingIOError):
                return os.eventfd_read(self._events) > 0
        return False

    def _open_oom_eventfd(self) -> int | None:
        events = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        try:
            with (self._folder / "memory.oom_control").open("rb") as control:
                (self._folder / "cgroup.event_control").write_text(f"{events} {control.fileno()}")
        except OSError as error:
            log.info("cgroup_not_watched", cgroup=str(self._folder), reason=str(error))
            os.close(events)
            return None
        return events

    def close(self) -> None:
        if self._events is not None:
            os.close(self._events)
            self._events = None

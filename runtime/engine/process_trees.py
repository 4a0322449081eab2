"""Measure the CPU and memory of containers without cgroups by summing their processes, in one /proc scan.

Source: proc_pid_stat(5).
"""

import os
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

_PARENT, _USER, _SYSTEM, _CHILDREN_USER, _CHILDREN_SYSTEM, _RESIDENT = 1, 11, 12, 13, 14, 21
"""Indexes into the fields of /proc/PID/stat that follow the process's name."""


def usage(roots: Mapping[str, int], proc: Path = Path("/proc")) -> dict[str, tuple[float, int]]:
    """Return the CPU seconds and memory bytes of each process tree. `roots` maps a name to the tree's root pid.

    Memory that several processes share is counted once for each. Roots that have exited are omitted.
    """
    ticks, page_bytes = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")
    children: defaultdict[int, list[int]] = defaultdict(list)
    used: dict[int, tuple[int, int]] = {}
    for name in os.listdir(proc):
        if not name.isdecimal():
            continue
        try:
            with open(proc / name / "stat", "rb") as file:
                fields = file.read().rpartition(b")")[2].split()
        except OSError:
            continue  # it has ended since
        pid = int(name)
        children[int(fields[_PARENT])].append(pid)
        cpu = sum(int(fields[index]) for index in (_USER, _SYSTEM, _CHILDREN_USER, _CHILDREN_SYSTEM))
        used[pid] = cpu, int(fields[_RESIDENT])
    totals: dict[str, tuple[float, int]] = {}
    for name, root in roots.items():
        if root not in used:
            continue
        cpu, pages, left = 0, 0, [root]
        while left:
            pid = left.pop()
            cpu += used[pid][0]
            pages += used[pid][1]
            left += children.get(pid, ())
        totals[name] = cpu / ticks, pages * page_bytes
    return totals

"""Lets a process outlive the container in which the daemon runs.

A daemon in a container shares the machine's process ids, as the overlay requires. So the kernel does not end the other
processes of that container with it; the engine does, and it finds them by their control groups (cgroups(7)).
"""

from __future__ import annotations

from pathlib import Path

_INIT = Path("/proc/1")
_MARKERS = (Path("/.dockerenv"), Path("/run/.containerenv"))
"""Docker and Podman create these files in their containers."""


def leave_own_container(pid: int) -> None:
    """Moves a process into the control groups of the machine's first process, if this process is in a container.

    Blocks briefly. Raises OSError.
    """
    machine_root = _INIT / "root"
    if not any(marker.exists() for marker in _MARKERS) or machine_root.samefile("/"):
        return
    mounts = machine_root / "sys/fs/cgroup"
    for line in (_INIT / "cgroup").read_text().splitlines():
        _, controllers, group = line.split(":", 2)
        if controllers:
            hierarchy = mounts / controllers.removeprefix("name=")
        else:
            # Version 2 is mounted beside the hierarchies of version 1, if the machine has both.
            hierarchy = mounts if (mounts / "cgroup.procs").exists() else mounts / "unified"
        if hierarchy.exists():
            (hierarchy / group.lstrip("/") / "cgroup.procs").write_text(str(pid))

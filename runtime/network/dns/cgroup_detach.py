"""Let a process, such as the DNS standby, outlive the container in which the daemon runs.

A containerized daemon shares the host's pid namespace, as the overlay network requires. So the kernel does not kill the
container's other processes when the daemon exits. The engine does, and it finds them by their cgroups (cgroups(7)), so
moving a process to other cgroups saves it.
"""

from pathlib import Path

_INIT = Path("/proc/1")
_MARKERS = (Path("/.dockerenv"), Path("/run/.containerenv"))
"""Docker and Podman create these files in their containers."""


def move_process_to_host_cgroups(pid: int) -> None:
    """Move a process into the cgroups of the host's init process, if the daemon runs in a container.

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

"""Read and configure this machine's control groups (cgroup v1 or v2).

Sources: Linux admin guide, cgroup-v2, cgroup-v1/memory and cgroup-v1/pids.
"""

from pathlib import Path
from typing import Literal

Controller = Literal["memory", "pids"]
CONTROLLERS: tuple[Controller, ...] = ("memory", "pids")
_UNLIMITED = 1 << 62
"""Version 1 shows a number near 2**63 for memory without a limit."""


class Cgroups:
    """Access to the cgroup file system.

    A group is named by its path relative to the root group, whose name is "". All methods block briefly.

    Attributes:
        is_unified: whether this is cgroup v2, which has one hierarchy for all controllers.
    """

    def __init__(self, root: Path = Path("/sys/fs/cgroup"), proc: Path = Path("/proc")) -> None:
        self.root = root
        self.proc = proc
        self.is_unified = (root / "cgroup.controllers").exists()

    @property
    def obstacle(self) -> str:
        """Why the daemon cannot change the groups; "" if it can."""
        try:
            if "/.." in (self.proc / "1/cgroup").read_text():
                return "the daemon's container needs the cgroup namespace of the machine (`--cgroupns host`)"
            (self.folder("pids") / "cgroup.procs").open("r+").close()
        except OSError as error:
            return f"the daemon cannot change the control groups of this machine: {error}"
        return ""

    def folder(self, controller: str, group: str = "") -> Path:
        return self.root / group if self.is_unified else self.root / controller / group

    def has_controller(self, controller: Controller) -> bool:
        if self.is_unified:
            return controller in (self.root / "cgroup.controllers").read_text().split()
        return (self.root / controller / "cgroup.procs").exists()

    def has_container_as_child(self, group: str, container_id: str) -> bool:
        """Return whether a running container's cgroup is a direct child of `group`."""
        return any(any(self.folder(controller, group).glob(f"*{container_id}*")) for controller in CONTROLLERS)

    def read_process_cgroup(self, controller: Controller, pid: int | str) -> str:
        """Return the cgroup of a process. Raises OSError."""
        for line in (self.proc / f"{pid}/cgroup").read_text().splitlines():
            _, names, path = line.split(":", 2)
            if ("" if self.is_unified else controller) in names.split(","):
                return path.strip("/")
        return ""

    def create(self, controller: Controller, group: str) -> None:
        """Create `group` with this controller, unless it exists. Raises OSError."""
        folder = self.folder(controller, group)
        if self.is_unified:
            (folder.parent / "cgroup.subtree_control").write_text(f"+{controller}")
        folder.mkdir(exist_ok=True)
        hierarchy = folder / "memory.use_hierarchy"
        # Before Linux 5.11, a cgroup v1 limit may not apply to child groups.
        if hierarchy.exists() and hierarchy.read_text().strip() == "0":
            hierarchy.write_text("1")

    def read_limit(self, controller: Controller, group: str) -> int | None:
        """Return the group's limit in bytes or processes, or None if it is unlimited or does not exist."""
        try:
            limit = int(self._limit_file(controller, group).read_text())
        except OSError, ValueError:
            return None
        return limit if limit < _UNLIMITED else None

    def write_limit(self, controller: Controller, group: str, limit: int | None) -> None:
        """Set the group's limit, or remove it if `limit` is None. Raises OSError."""
        unlimited = "-1" if controller == "memory" and not self.is_unified else "max"
        self._limit_file(controller, group).write_text(unlimited if limit is None else str(limit))

    def memory_bytes(self, group: str) -> int:
        """Return the group's memory usage, excluding the page cache, which the kernel can reclaim."""
        names = ("anon", "shmem") if self.is_unified else ("total_rss", "total_shmem")
        try:
            lines = (self.folder("memory", group) / "memory.stat").read_text().splitlines()
        except OSError:
            return 0
        return sum(int(value) for name, _, value in (line.partition(" ") for line in lines) if name in names)

    def read_machine_capacity(self, controller: Controller) -> int:
        """Return the machine's total memory in bytes, or its maximum number of processes.

        If the machine is itself a container, its cgroup limit is taken into account. Raises OSError.
        """
        if controller == "memory":
            of_kernel = int((self.proc / "meminfo").read_text().partition("MemTotal:")[2].split()[0]) * 1024
        else:
            of_kernel = min(int((self.proc / "sys/kernel" / name).read_text()) for name in ("pid_max", "threads-max"))
        return min(of_kernel, self.read_limit(controller, "") or of_kernel)

    def _limit_file(self, controller: Controller, group: str) -> Path:
        name = "memory.limit_in_bytes" if controller == "memory" and not self.is_unified else f"{controller}.max"
        return self.folder(controller, group) / name

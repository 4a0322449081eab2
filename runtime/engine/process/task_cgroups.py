"""Put the process engine's tasks under a shared parent cgroup that reserves memory and pids for the node."""

from contextlib import suppress
from pathlib import PurePath

import structlog
from msgspec import Struct

from runtime.engine.cgroups import CONTROLLERS, Cgroups
from runtime.engine.system_reserve import GROUP, CgroupPlacement, CombinedLimits, NodeReserveLimiter

log = structlog.get_logger()


class TaskCgroupFiles(Struct, frozen=True):
    """The control files of one task's cgroup.

    Attributes:
        entrances: the `cgroup.procs` files to which a process writes 0 to join the cgroup.
        oom_events: the file with the `oom_kill` counter.
    """

    entrances: tuple[str, ...] = ()
    oom_events: str = ""


def detect_cgroup_placement(cgroups: Cgroups, daemon_pid: int | str = "self") -> CgroupPlacement:
    """Determine whether tasks may be moved out of the daemon's own cgroup.

    They may not if that cgroup or an ancestor has a limit: tasks must not escape the limits that an operator has set
    for the daemon and its children.
    """
    for controller in CONTROLLERS:
        with suppress(OSError):
            own = PurePath(cgroups.read_process_cgroup(controller, daemon_pid))
            for group in (own, *own.parents):
                if group.name and cgroups.read_limit(controller, str(group)) is not None:
                    return CgroupPlacement(obstacle=f"tasks stay in the daemon's cgroup, since /{group} has a limit")
    return CgroupPlacement()


class TaskCgroups:
    """Manages a cgroup for each task, under the shared parent cgroup.

    No cgroups are created if `reserve` is None or cannot be enforced.
    """

    def __init__(self, reserve: NodeReserveLimiter | None) -> None:
        self._reserve = reserve
        self._placement = CgroupPlacement() if reserve is None else detect_cgroup_placement(reserve.cgroups)

    async def ensure_limits(self) -> CombinedLimits:
        return CombinedLimits() if self._reserve is None else await self._reserve.ensure_limits(self._placement)

    def create(self, engine_id: str, limits: CombinedLimits, *, has_pids_limit: bool) -> TaskCgroupFiles:
        """Create a task's cgroup. Errors are logged, not raised."""
        if self._reserve is None or not limits.amounts:
            return TaskCgroupFiles()
        cgroups, group = self._reserve.cgroups, f"{GROUP}/{engine_id}"
        try:
            for controller in limits.amounts:
                cgroups.create(controller, group)
            if limits.pids_per_container is not None and not has_pids_limit:
                cgroups.write_limit("pids", group, limits.pids_per_container)
        except OSError as error:
            log.warning("reserve_not_kept", engine_id=engine_id, reason=str(error))
            return TaskCgroupFiles()
        entrances = {str(cgroups.folder(controller, group) / "cgroup.procs") for controller in limits.amounts}
        events = cgroups.folder("memory", group) / ("memory.events" if cgroups.is_unified else "memory.oom_control")
        return TaskCgroupFiles(tuple(sorted(entrances)), str(events) if "memory" in limits.amounts else "")

    def remove_cgroup(self, engine_id: str) -> None:
        """Remove the cgroup of a task that has exited."""
        if self._reserve is None:
            return
        for controller in CONTROLLERS:
            with suppress(OSError):
                self._reserve.cgroups.folder(controller, f"{GROUP}/{engine_id}").rmdir()

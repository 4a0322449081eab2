"""Reserve memory and process ids for the daemon, the engine and the operating system.

All of the node's containers run under one parent cgroup, whose limits are the machine's capacity minus the reserve. If
the containers reach these limits, the kernel kills or refuses processes only among the containers. kubelet does the
same with the cgroup of its pods.

With the systemd cgroup driver, the parent is a slice and its limits are set through systemd, which would reset limits
written directly to the cgroup files.

Sources: runc, "systemd cgroup driver"; Docker, daemon/oci_linux.go (withCgroups); Podman, libpod/runtime_ctr.go.
"""

import mmap
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Literal

import anyio
import anyio.to_thread
import structlog
from msgspec import Struct

from consensus.model.sizes_and_durations import format_size
from runtime.engine.cgroups import CONTROLLERS, Cgroups, Controller

log = structlog.get_logger()

Amount = int | Literal["auto", "off"]
"""A configured reserve: a number of bytes or processes, "auto" or "off"."""
GROUP = "hivemind"
SLICE = "hivemind.slice"
_BASE_BYTES = 256 << 20
_MIN_RESERVE_BYTES = 512 << 20
"""With 349 MiB, a machine of 3 GiB ran out of memory before its containers reached their combined limit."""
_MAX_RESERVE_BYTES = 2 << 30
_PIDS = 4096
"""The automatic reserve of process ids. Docker uses about 12 threads for each container, and a node runs up to 253
containers.
"""
_MIN_FOR_CONTAINERS: Mapping[Controller, int] = {"memory": 64 << 20, "pids": 64}
"""The minimum to leave for containers. A reserve that leaves less is treated as a mistake."""
_PROPERTIES: Mapping[Controller, str] = {"memory": "MemoryMax", "pids": "TasksMax"}
_SYSTEMCTL_TIMEOUT_S = 20.0
_RETRY_S = 60.0
_UNITS = Path("/proc/1/root/run/systemd/system")
"""The host's directory of runtime systemd units, also reachable from a container in the host's pid namespace."""
_DROP_IN = "[Unit]\nDefaultDependencies=no\n"
"""A drop-in that exempts the slice from systemd's default shutdown ordering.

Otherwise a shutdown would stop the slice at once, sending SIGTERM to all containers instead of their stop signals,
before the daemon has handed over their work (systemd.slice(5), "Default Dependencies").
"""


class ReserveSettings(Struct, frozen=True):
    """The daemon's settings `reserved_memory` and `reserved_pids`."""

    memory: Amount = "auto"
    pids: Amount = "auto"


class CgroupPlacement(Struct, frozen=True):
    """How the engine creates its containers' cgroups.

    `obstacle` says why the containers cannot share a parent cgroup, or is "" if they can.
    """

    uses_systemd: bool = False
    obstacle: str = ""

    @property
    def group(self) -> str:
        return SLICE if self.uses_systemd else GROUP


class CombinedLimits(Struct, frozen=True):
    """The combined limits of all containers. `problems` says why any part of the reserve is not in effect."""

    amounts: Mapping[Controller, int] = {}
    problems: tuple[str, ...] = ()

    @property
    def pids_per_container(self) -> int | None:
        """The default pids limit of one container: half of the total, so that it cannot starve the others."""
        return self.amounts["pids"] // 2 if "pids" in self.amounts else None

    def __str__(self) -> str:
        return " and ".join(_format_amount(controller, amount) for controller, amount in self.amounts.items())


def default_reserve(controller: Controller, capacity: int) -> int:
    """Return the automatic reserve for a machine with this capacity.

    It is capped at a quarter of the capacity, which on a small machine is no more than the daemon, the engine and the
    system use anyway.
    """
    memory_bytes = min(_MAX_RESERVE_BYTES, max(_MIN_RESERVE_BYTES, _BASE_BYTES + capacity // 32))
    return min(capacity // 4, memory_bytes if controller == "memory" else _PIDS)


def compute_combined_limits(settings: ReserveSettings, placement: CgroupPlacement, cgroups: Cgroups) -> CombinedLimits:
    """Compute the desired combined limits for this machine, without applying them."""
    wanted: dict[Controller, Amount] = {"memory": settings.memory, "pids": settings.pids}
    if set(wanted.values()) == {"off"}:
        return CombinedLimits()
    if obstacle := placement.obstacle or cgroups.obstacle:
        return CombinedLimits(problems=(obstacle,))
    amounts, problems = dict[Controller, int](), []
    for controller, amount in wanted.items():
        if amount == "off":
            continue
        try:
            if not cgroups.has_controller(controller):
                problems.append(f"the kernel's cgroup controller `{controller}` is not enabled")
                continue
            capacity = cgroups.read_machine_capacity(controller)
        except (OSError, ValueError, IndexError) as error:
            problems.append(f"the machine's capacity of {controller} is unknown: {error}")
            continue
        left = capacity - (default_reserve(controller, capacity) if amount == "auto" else amount)
        if left < _MIN_FOR_CONTAINERS[controller]:
            left = capacity - default_reserve(controller, capacity)
            has = _format_amount(controller, capacity)
            problems.append(f"reserved_{controller} leaves containers too little of {has}, so the default applies")
        # The kernel counts whole pages.
        amounts[controller] = left - left % mmap.PAGESIZE if controller == "memory" else left
    return CombinedLimits(amounts, tuple(problems))


def run_systemctl(arguments: Sequence[str]) -> None:
    """Run the host's systemctl, even from a container in the host's pid namespace. Raises OSError."""
    in_container = not Path("/run/systemd/system").is_dir()
    command = [*(("nsenter", "--target", "1", "--mount", "--") if in_container else ()), "systemctl", *arguments]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=_SYSTEMCTL_TIMEOUT_S
        )
    except subprocess.TimeoutExpired as error:
        raise OSError(f"systemctl did not respond within {_SYSTEMCTL_TIMEOUT_S:g} s") from error
    if done.returncode != 0:
        raise OSError(" ".join(done.stderr.split()) or f"systemctl exited with code {done.returncode}")


class NodeReserveLimiter:
    """Maintains the limits of the parent cgroup that all of this node's containers share."""

    def __init__(
        self,
        settings: ReserveSettings,
        cgroups: Cgroups | None = None,
        systemctl: Callable[[Sequence[str]], None] = run_systemctl,
        units: Path = _UNITS,
    ) -> None:
        self._units = units
        self.cgroups = cgroups or Cgroups()
        self._settings = settings
        self._systemctl = systemctl
        self._lock = anyio.Lock()
        self._last: tuple[CgroupPlacement, CombinedLimits] | None = None
        self._retry_at_s = 0.0

    async def ensure_limits(self, placement: CgroupPlacement) -> CombinedLimits:
        """Apply the parent cgroup's limits, and return the limits that the kernel then reports.

        Problems are logged, never raised. Call this before every container start, because anyone may remove an empty
        cgroup and a machine can gain memory.
        """
        async with self._lock:
            last = self._last
            if last and last[0] == placement and last[1].problems and anyio.current_time() < self._retry_at_s:
                return last[1]
            limits = await anyio.to_thread.run_sync(self._apply_limits, placement)
            self._last, self._retry_at_s = (placement, limits), anyio.current_time() + _RETRY_S
        if last is None or last[1] != limits:
            if limits.amounts:
                log.info("containers_limited", cgroup=placement.group, together=str(limits))
            for problem in limits.problems:
                log.warning("reserve_not_kept", reason=problem)
        return limits

    async def get_or_ensure_limits(self, placement: CgroupPlacement) -> CombinedLimits:
        """Return the cached limits of the parent cgroup, or apply the limits again if the last attempt had problems."""
        if self._last and self._last[0] == placement and not self._last[1].problems:
            return self._last[1]
        return await self.ensure_limits(placement)

    def _apply_limits(self, placement: CgroupPlacement) -> CombinedLimits:
        plan, group = compute_combined_limits(self._settings, placement, self.cgroups), placement.group
        if not plan.amounts and (placement.obstacle or self.cgroups.obstacle):
            return plan
        amounts, problems = dict[Controller, int](), list(plan.problems)
        if placement.uses_systemd:
            try:
                self._install_shutdown_drop_in()
            except OSError as error:
                log.warning("containers_stop_early_at_shutdown", reason=str(error))
        for controller in CONTROLLERS:
            wanted = plan.amounts.get(controller)
            if (shown := self.cgroups.read_limit(controller, group)) != wanted:
                try:
                    self._set_limit(controller, placement, wanted)
                except OSError as error:
                    problems.append(f"the limit of {controller} was not set for the cgroup {group}: {error}")
                shown = self.cgroups.read_limit(controller, group)
            if wanted is not None and shown is not None:
                amounts[controller] = shown
        return CombinedLimits(amounts, tuple(problems))

    def _install_shutdown_drop_in(self) -> None:
        """Install the drop-in that keeps systemd from stopping the slice early at shutdown. Raises OSError."""
        drop_in = self._units / f"{SLICE}.d" / "shutdown.conf"
        if self._units.is_dir() and not drop_in.exists():
            drop_in.parent.mkdir(exist_ok=True)
            drop_in.write_text(_DROP_IN)
            try:
                self._systemctl(["daemon-reload"])
            except OSError:
                drop_in.unlink()
                raise

    def _set_limit(self, controller: Controller, placement: CgroupPlacement, limit: int | None) -> None:
        """Set one limit of the parent cgroup and verify that it took effect. Raises OSError."""
        group = placement.group
        if controller == "memory" and limit is not None and (used := self.cgroups.memory_bytes(group)) > limit:
            # The kernel would kill containers until they fit.
            raise OSError(f"the containers use {format_size(used)}, which is more than {format_size(limit)}")
        if placement.uses_systemd:
            value = "infinity" if limit is None else limit
            self._systemctl(["set-property", "--runtime", group, f"{_PROPERTIES[controller]}={value}"])
            self._systemctl(["start", group])
        else:
            self.cgroups.create(controller, group)
            self.cgroups.write_limit(controller, group, limit)
        if (shown := self.cgroups.read_limit(controller, group)) != limit:
            raise OSError(f"the kernel shows {shown or 'no limit'} instead of {limit or 'none'}")


def _format_amount(controller: Controller, amount: int) -> str:
    return f"{amount >> 20} MiB of memory" if controller == "memory" else f"{amount} processes"

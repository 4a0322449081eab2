"""Limit the CPU, memory and processes of Dockerfile build steps through their cgroups.

`POST /build` applies limits only with the legacy builder; BuildKit runs steps without any. BuildKit puts each step into
the cgroup ``PARENT/buildkit/ID`` or, with the systemd cgroup driver, ``SLICE:docker:ID`` next to the engine's own
cgroup. The steps of a build then share no parent cgroup, so this module also enforces their combined limit.

Sources: Docker, cmd/dockerd/daemon_unix.go (newCgroupParent); BuildKit, executor/oci/spec.go; Linux admin guide,
cgroup-v2 and cgroup-v1.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import anyio
import anyio.to_thread
from msgspec import Struct
from msgspec.structs import replace

from runtime import oom_scores
from runtime.engine.cgroups import Cgroups

MAX_PROCESSES = 4096
CPU_SHARES = 256
"""The CPU weight of build steps: a quarter of the default, so that the node's apps take priority."""
OOM_SCORE = oom_scores.HELPER
"""The OOM score adjustment that makes the kernel kill build steps before apps."""
PERIOD_US = 100_000
_MIN_QUOTA_US = 1000
_POLL_S = 0.1
_KILLED = 137
_STEPS = ("*/buildkit/*", "*.slice:docker:*", "*.slice/*.slice:docker:*")
_STEPS_V1 = ("*/buildkit/*", "*.slice:docker:*", "*.slice/*.service/*.slice:docker:*")


class StepLimits(Struct, frozen=True):
    """The resource limits for the container of a pipeline step or a Dockerfile step."""

    cpu_cores: float
    memory_bytes: int

    @property
    def cpu_quota_us(self) -> int:
        """The CPU time allowed in each `PERIOD_US`."""
        return max(_MIN_QUOTA_US, round(self.cpu_cores * PERIOD_US))


def describe_exit_code(code: int) -> str:
    """Describe a failed step's exit code for the user."""
    if code == _KILLED:
        return f"exit code {code}: it was killed, most likely because it exceeded its memory limit"
    return f"exit code {code}"


class StepCgroups:
    """Applies limits to the cgroups of all BuildKit steps on this machine."""

    def __init__(self, groups: Path = Path("/sys/fs/cgroup"), proc: Path = Path("/proc")) -> None:
        self._cgroups = Cgroups(groups, proc)
        self._proc = proc
        self._unified = self._cgroups.is_unified
        # Version 1 has a hierarchy for each controller. runc creates this group after those for CPU and memory.
        self._main = self._cgroups.folder("pids")

    @property
    def cannot_limit_reason(self) -> str:
        """Why the steps cannot be limited; "" if they can."""
        return self._cgroups.obstacle

    async def enforce_limits(self, limits: StepLimits) -> None:
        """Poll for running steps and limit them, individually and in total, until cancelled."""
        limited: dict[Path, StepLimits] = {}
        while True:
            limited = await anyio.to_thread.run_sync(self._limit_running_steps, limits, limited)
            await anyio.sleep(_POLL_S)

    def _limit_running_steps(self, limits: StepLimits, limited: dict[Path, StepLimits]) -> dict[Path, StepLimits]:
        """Apply limits to all running steps, and return the limits now in effect for each step's cgroup.

        `limited` is the result of the previous call.
        """
        steps = list(self._list_step_cgroups())
        each = limits
        if len(steps) > 1:
            self._kill_largest_if_over_limit(steps, limits.memory_bytes)
            if limits.cpu_cores < (os.cpu_count() or 1):
                each = replace(limits, cpu_cores=limits.cpu_cores / len(steps))
        return {step: each for step in steps if limited.get(step) == each or self._write_step_limits(step, each)}

    def _kill_largest_if_over_limit(self, steps: list[Path], most_bytes: int) -> None:
        """Kill the step that uses the most memory, if all steps together exceed `most_bytes`."""
        used = {step: self._cgroups.memory_bytes(self._get_group_name(step)) for step in steps}
        if sum(used.values()) <= most_bytes:
            return
        for process in _read_step_pids(max(steps, key=used.__getitem__)):
            if process != "0":  # A process outside the daemon's own PID namespace.
                with suppress(ProcessLookupError):
                    os.kill(int(process), signal.SIGKILL)

    def _get_group_name(self, step: Path) -> str:
        return str(step.relative_to(self._main))

    def _list_step_cgroups(self) -> Iterator[Path]:
        for pattern in _STEPS if self._unified else _STEPS_V1:
            with suppress(FileNotFoundError):  # The cgroup was removed in the meantime.
                yield from self._main.glob(f"{pattern}/")

    def _write_step_limits(self, step: Path, limits: StepLimits) -> bool:
        """Write a step's limits and return whether that succeeded. It can fail while the step is starting or ending."""
        processes = _read_step_pids(step)
        paths: dict[Path, int | str] = {self._proc / process / "oom_score_adj": OOM_SCORE for process in processes}
        for name, value in (_map_v2_limit_files(limits) if self._unified else _map_v1_limit_files(limits)).items():
            paths[self._cgroups.folder(name.partition(".")[0], self._get_group_name(step)) / name] = value
        failed = [path for path, value in paths.items() if not _try_write_file(path, str(value))]
        return bool(processes) and not failed


def _read_step_pids(step: Path) -> list[str]:
    """Return the pids in a step's cgroup, or an empty list if the step has ended."""
    try:
        return (step / "cgroup.procs").read_text().split()
    except OSError:
        return []


def _try_write_file(path: Path, value: str) -> bool:
    try:
        with path.open("r+b", buffering=0) as file:
            file.write(value.encode())
    except FileNotFoundError:
        return True  # Kernels without swap have no limit for it.
    except OSError:
        return False
    return True


def _map_v2_limit_files(limits: StepLimits) -> dict[str, int | str]:
    return {
        "memory.max": limits.memory_bytes,
        "memory.swap.max": 0,
        "cpu.max": f"{limits.cpu_quota_us} {PERIOD_US}",
        # As Docker converts CPU_SHARES.
        "cpu.weight": 1 + (CPU_SHARES - 2) * 9999 // 262142,
        "pids.max": MAX_PROCESSES,
    }


def _map_v1_limit_files(limits: StepLimits) -> dict[str, int | str]:
    return {
        "memory.limit_in_bytes": limits.memory_bytes,
        # Memory and swap together.
        "memory.memsw.limit_in_bytes": limits.memory_bytes,
        "cpu.cfs_quota_us": limits.cpu_quota_us,
        "cpu.cfs_period_us": PERIOD_US,
        "cpu.shares": CPU_SHARES,
        "pids.max": MAX_PROCESSES,
    }

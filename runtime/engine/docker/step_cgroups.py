"""Limits the steps of Dockerfiles, which BuildKit runs without limits, by their control groups.

`POST /build` takes limits only for the builder before BuildKit. BuildKit puts a step into the group
``PARENT/buildkit/ID``, or with the cgroup driver systemd ``SLICE:docker:ID`` beside the engine's own group. There the
steps of a build have no group in common, so what they use together is limited here.

Sources: Docker, cmd/dockerd/daemon_unix.go (newCgroupParent); BuildKit, executor/oci/spec.go; Linux admin guide,
cgroup-v2 and cgroup-v1.
"""

from __future__ import annotations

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

MOST_PROCESSES = 4096
CPU_SHARES = 256
"""A quarter of the default: the apps of the node come first."""
OOM_SCORE = oom_scores.HELPER
"""If the node's memory runs out, the kernel ends steps before apps."""
PERIOD_US = 100_000
_LEAST_QUOTA_US = 1000
_LOOK_S = 0.1
_KILLED = 137
_STEPS = ("*/buildkit/*", "*.slice:docker:*", "*.slice/*.slice:docker:*")
_STEPS_V1 = ("*/buildkit/*", "*.slice:docker:*", "*.slice/*.service/*.slice:docker:*")


class StepLimits(Struct, frozen=True):
    """What the container of a step may use, be it one of a pipeline or of a Dockerfile."""

    cpu_cores: float
    memory_bytes: int

    @property
    def cpu_quota_us(self) -> int:
        """The CPU time in each `PERIOD_US`."""
        return max(_LEAST_QUOTA_US, round(self.cpu_cores * PERIOD_US))


def ending(code: int) -> str:
    """Why a step with this exit code has failed."""
    if code == _KILLED:
        return f"exit code {code}: it was killed, most likely because it exceeded its memory limit"
    return f"exit code {code}"


class StepCgroups:
    """The groups of all steps that BuildKit runs on this machine."""

    def __init__(self, groups: Path = Path("/sys/fs/cgroup"), proc: Path = Path("/proc")) -> None:
        self._cgroups = Cgroups(groups, proc)
        self._proc = proc
        self._unified = self._cgroups.is_unified
        # Version 1 has a hierarchy for each controller. runc creates this group after those for CPU and memory.
        self._main = self._cgroups.folder("pids")

    @property
    def obstacle(self) -> str:
        """Why the steps cannot be limited; "" if they can."""
        return self._cgroups.obstacle

    async def hold(self, limits: StepLimits) -> None:
        """Limit the steps as soon as they have begun, alone and together, until the call is cancelled."""
        limited: dict[Path, StepLimits] = {}
        while True:
            limited = await anyio.to_thread.run_sync(self._limit_all, limits, limited)
            await anyio.sleep(_LOOK_S)

    def _limit_all(self, limits: StepLimits, limited: dict[Path, StepLimits]) -> dict[Path, StepLimits]:
        """The steps that have their limits now; `limited` are those from before."""
        steps = list(self._steps())
        each = limits
        if len(steps) > 1:
            self._end_largest(steps, limits.memory_bytes)
            if limits.cpu_cores < (os.cpu_count() or 1):
                each = replace(limits, cpu_cores=limits.cpu_cores / len(steps))
        return {step: each for step in steps if limited.get(step) == each or self._limit(step, each)}

    def _end_largest(self, steps: list[Path], most_bytes: int) -> None:
        """End the step with the most memory if all of them together have more than they may."""
        used = {step: self._cgroups.memory_bytes(self._group(step)) for step in steps}
        if sum(used.values()) <= most_bytes:
            return
        for process in _processes(max(steps, key=used.__getitem__)):
            if process != "0":  # A process outside the daemon's own PID namespace.
                with suppress(ProcessLookupError):
                    os.kill(int(process), signal.SIGKILL)

    def _group(self, step: Path) -> str:
        return str(step.relative_to(self._main))

    def _steps(self) -> Iterator[Path]:
        for pattern in _STEPS if self._unified else _STEPS_V1:
            with suppress(FileNotFoundError):  # A group has ended in the meantime.
                yield from self._main.glob(f"{pattern}/")

    def _limit(self, step: Path, limits: StepLimits) -> bool:
        """Returns whether it is done: the step may only just begin, or end."""
        processes = _processes(step)
        paths: dict[Path, int | str] = {self._proc / process / "oom_score_adj": OOM_SCORE for process in processes}
        for name, value in (_files(limits) if self._unified else _files_v1(limits)).items():
            paths[self._cgroups.folder(name.partition(".")[0], self._group(step)) / name] = value
        failed = [path for path, value in paths.items() if not _write(path, str(value))]
        return bool(processes) and not failed


def _processes(step: Path) -> list[str]:
    """Their ids; none if the step has ended."""
    try:
        return (step / "cgroup.procs").read_text().split()
    except OSError:
        return []


def _write(path: Path, value: str) -> bool:
    try:
        with path.open("r+b", buffering=0) as file:
            file.write(value.encode())
    except FileNotFoundError:
        return True  # Kernels without swap have no limit for it.
    except OSError:
        return False
    return True


def _files(limits: StepLimits) -> dict[str, int | str]:
    return {
        "memory.max": limits.memory_bytes,
        "memory.swap.max": 0,
        "cpu.max": f"{limits.cpu_quota_us} {PERIOD_US}",
        # As Docker converts CPU_SHARES.
        "cpu.weight": 1 + (CPU_SHARES - 2) * 9999 // 262142,
        "pids.max": MOST_PROCESSES,
    }


def _files_v1(limits: StepLimits) -> dict[str, int | str]:
    return {
        "memory.limit_in_bytes": limits.memory_bytes,
        # Memory and swap together.
        "memory.memsw.limit_in_bytes": limits.memory_bytes,
        "cpu.cfs_quota_us": limits.cpu_quota_us,
        "cpu.cfs_period_us": PERIOD_US,
        "cpu.shares": CPU_SHARES,
        "pids.max": MOST_PROCESSES,
    }

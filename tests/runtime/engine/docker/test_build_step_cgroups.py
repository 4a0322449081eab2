"""Tests the cgroup limits of BuildKit steps, for cgroup v1 and v2 and both Docker cgroup drivers."""

import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from runtime.engine.docker.build_step_cgroups import OOM_SCORE, StepCgroups, StepLimits

_LIMITS = StepLimits(cpu_cores=1.5, memory_bytes=1 << 30)


def _create_file(path: Path, text: str = "") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


async def _hold_limits(groups: StepCgroups, last: Path, limits: StepLimits = _LIMITS) -> None:
    """Hold the limits until the file `last` has one."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(groups.enforce_limits, limits)
        with trio.fail_after(60):
            while not await trio.Path(last).read_text():  # noqa: ASYNC110
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("step", ["docker/buildkit/id", "system.slice/system.slice:docker:id"])
async def test_limits_are_set_with_cgroup_v2(tmp_path: Path, step: str) -> None:
    root, proc = tmp_path / "groups", tmp_path / "proc"
    _create_file(root / "cgroup.controllers", "cpu memory")
    app = _create_file(root / "system.slice/docker-id.scope/cpu.max", "max")
    _create_file(root / "system.slice/docker-id.scope/cgroup.procs", "8\n")
    _create_file(root / step / "cgroup.procs", "7\n")
    score = _create_file(proc / "7/oom_score_adj")
    files = {name: _create_file(root / step / name) for name in ("memory.max", "memory.swap.max", "cpu.max")}
    await _hold_limits(StepCgroups(root, proc), _create_file(root / step / "pids.max"))
    found = {name: path.read_text() for name, path in files.items()}
    assert found == {"memory.max": str(1 << 30), "memory.swap.max": "0", "cpu.max": "150000 100000"}
    assert score.read_text() == str(OOM_SCORE)
    assert app.read_text() == "max"


@pytest.mark.parametrize(
    "step", ["docker/buildkit/id", "system.slice:docker:id", "system.slice/docker.service/system.slice:docker:id"]
)
async def test_limits_are_set_with_cgroup_v1(tmp_path: Path, step: str) -> None:
    root, proc = tmp_path / "groups", tmp_path / "proc"
    _create_file(root / "pids" / step / "cgroup.procs", "7\n")
    _create_file(proc / "7/oom_score_adj")
    memory = _create_file(root / "memory" / step / "memory.limit_in_bytes")
    quota = _create_file(root / "cpu" / step / "cpu.cfs_quota_us")
    await _hold_limits(StepCgroups(root, proc), _create_file(root / "pids" / step / "pids.max"))
    assert (memory.read_text(), quota.read_text()) == (str(1 << 30), "150000")


@pytest.fixture
def sleepers() -> Iterator[list[subprocess.Popen[bytes]]]:
    processes = [subprocess.Popen(["sleep", "600"]) for _ in range(2)]
    yield processes
    for process in processes:
        process.kill()
        process.wait()


@pytest.mark.parametrize("names", [("anon", "shmem"), ("total_rss", "total_shmem")])
async def test_concurrent_steps_share_the_limits(
    tmp_path: Path, sleepers: list[subprocess.Popen[bytes]], names: tuple[str, str]
) -> None:
    root, unified = tmp_path / "groups", names[0] == "anon"
    if unified:
        _create_file(root / "cgroup.controllers")
    for step, (process, held) in enumerate(zip(sleepers, (300, 500), strict=True)):
        place = f"docker/buildkit/{step}"
        _create_file((root if unified else root / "pids") / place / "cgroup.procs", f"0\n{process.pid}\n")
        stat = f"file 9{1 << 30}\n{names[0]} {held << 20}\n{names[1]} {200 << 20}\n"
        _create_file((root if unified else root / "memory") / place / "memory.stat", stat)
    quota = _create_file(root / ("docker/buildkit/0/cpu.max" if unified else "cpu/docker/buildkit/0/cpu.cfs_quota_us"))
    await _hold_limits(StepCgroups(root, tmp_path), quota, StepLimits(cpu_cores=0.5, memory_bytes=1 << 30))
    assert quota.read_text().split()[0] == "25000"
    assert sleepers[1].wait(timeout=60) == -signal.SIGKILL
    assert sleepers[0].poll() is None


def test_the_reason_why_limits_cannot_be_set_is_reported(tmp_path: Path) -> None:
    root, proc = tmp_path / "groups", tmp_path / "proc"
    _create_file(root / "cgroup.controllers")
    membership = _create_file(proc / "1/cgroup", "0::/init.scope\n")
    assert "cannot change the control groups" in StepCgroups(root, proc).cannot_limit_reason
    _create_file(root / "cgroup.procs")
    assert StepCgroups(root, proc).cannot_limit_reason == ""
    membership.write_text("0::/../../init.scope\n")
    assert "--cgroupns host" in StepCgroups(root, proc).cannot_limit_reason

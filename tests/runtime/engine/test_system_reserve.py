"""Tests the system reserve on fake cgroup v1 and v2 trees. tests/e2e/test_reserve.py uses a real kernel."""

import os
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs
from trio.testing import MockClock

from runtime.engine.cgroups import Cgroups
from runtime.engine.docker.cgroup_placement import ParentCgroupPlacer, detect_cgroup_placement
from runtime.engine.docker_api import DockerError
from runtime.engine.process import task_cgroups
from runtime.engine.system_reserve import CgroupPlacement, NodeReserveLimiter, ReserveSettings, default_reserve

GIB, MIB = 1 << 30, 1 << 20
DEFAULTS = {"memory": 4 * GIB - 512 * MIB, "pids": 32768 - 4096}
INFO = {"KernelVersion": os.uname().release, "CgroupDriver": "cgroupfs", "SecurityOptions": ["name=seccomp"]}


def make_machine(folder: Path, version: int) -> Cgroups:
    """A machine with 4 GiB and 32,768 process ids."""
    files = {
        "proc/meminfo": f"MemTotal: {4 * GIB >> 10} kB\nMemFree: 1 kB\n",
        "proc/sys/kernel/pid_max": "32768\n",
        "proc/sys/kernel/threads-max": "60000\n",
        "proc/1/cgroup": "0::/init.scope\n",
        "proc/self/cgroup": "0::/system.slice/hivemind.service\n",
    }
    if version == 2:
        files |= {"groups/cgroup.controllers": "cpu memory pids\n", "groups/cgroup.procs": ""}
    else:
        files |= {"groups/memory/cgroup.procs": "", "groups/pids/cgroup.procs": ""}
        files["groups/memory/memory.limit_in_bytes"] = "9223372036854771712\n"
    for name, text in files.items():
        write_file(folder / name, text)
    return Cgroups(folder / "groups", folder / "proc")


def write_file(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.mark.parametrize(
    ("version", "memory", "pids"),
    [
        (1, "memory/hivemind/memory.limit_in_bytes", "pids/hivemind/pids.max"),
        (2, "hivemind/memory.max", "hivemind/pids.max"),
    ],
)
async def test_cgroup_limits_are_set_and_removed_with_off(tmp_path: Path, version: int, memory: str, pids: str) -> None:
    cgroups = make_machine(tmp_path, version)
    assert (await NodeReserveLimiter(ReserveSettings(), cgroups).ensure_limits(CgroupPlacement())).amounts == DEFAULTS
    assert [int((cgroups.root / name).read_text()) for name in (memory, pids)] == list(DEFAULTS.values())
    assert not (
        await NodeReserveLimiter(ReserveSettings("off", "off"), cgroups).ensure_limits(CgroupPlacement())
    ).amounts
    assert [(cgroups.root / name).read_text() for name in (memory, pids)] == ["-1" if version == 1 else "max", "max"]


async def test_a_removed_cgroup_is_created_again(tmp_path: Path) -> None:
    cgroups = make_machine(tmp_path, 2)
    reserve = NodeReserveLimiter(ReserveSettings(), cgroups)
    await reserve.ensure_limits(CgroupPlacement())
    (cgroups.root / "hivemind").rename(tmp_path / "removed")
    await reserve.ensure_limits(CgroupPlacement())
    assert cgroups.read_limit("pids", "hivemind") == DEFAULTS["pids"]


async def test_a_limit_below_the_current_usage_is_not_set(tmp_path: Path) -> None:
    """The kernel would kill containers at once."""
    cgroups = make_machine(tmp_path, 2)
    await NodeReserveLimiter(ReserveSettings(), cgroups).ensure_limits(CgroupPlacement())
    write_file(cgroups.root / "hivemind/memory.stat", f"anon {3 * GIB}\nfile 1\n")
    limits = await NodeReserveLimiter(ReserveSettings(memory=2 * GIB), cgroups).ensure_limits(CgroupPlacement())
    assert limits.amounts == DEFAULTS
    assert "use 3 GiB, which is more than 2 GiB" in limits.problems[0]


async def test_a_reserve_larger_than_the_machine_and_a_missing_controller_are_logged(tmp_path: Path) -> None:
    cgroups = make_machine(tmp_path, 2)
    write_file(cgroups.root / "cgroup.controllers", "cpu pids\n")
    with capture_logs() as logs:
        limits = await NodeReserveLimiter(ReserveSettings(pids=40_000), cgroups).ensure_limits(CgroupPlacement())
    assert limits.amounts == {"pids": DEFAULTS["pids"]}
    assert [line["reason"] for line in logs if line["event"] == "reserve_not_kept"] == [
        "the kernel's cgroup controller `memory` is not enabled",
        "reserved_pids leaves containers too little of 32768 processes, so the default applies",
    ]


async def test_limits_that_systemd_accepts_without_effect_are_not_shown(tmp_path: Path) -> None:
    calls: list[Sequence[str]] = []
    reserve = NodeReserveLimiter(ReserveSettings(), make_machine(tmp_path, 2), calls.append, units=tmp_path)
    limits = await reserve.ensure_limits(CgroupPlacement(uses_systemd=True))
    assert ["set-property", "--runtime", "hivemind.slice", f"MemoryMax={DEFAULTS['memory']}"] in calls
    assert not limits.amounts
    assert "the kernel shows no limit" in limits.problems[0]


@given(st.integers(256 * MIB, 1 << 42))
def test_the_default_leaves_containers_three_quarters(capacity: int) -> None:
    assert 64 * MIB <= default_reserve("memory", capacity) <= min(capacity / 4, 2 * GIB)


@pytest.mark.parametrize(("gibibytes", "reserve_mib"), [(1, 256), (2, 512), (3, 512), (8, 512), (16, 768), (64, 2048)])
def test_the_default_reserve_depends_on_the_machine_size(gibibytes: int, reserve_mib: int) -> None:
    assert default_reserve("memory", gibibytes * GIB) == reserve_mib * MIB


@pytest.mark.parametrize(
    ("host", "differences", "obstacle"),
    [
        ("unix:///docker.sock", {}, ""),
        ("tcp://127.0.0.1:2375", {}, "another machine"),
        ("unix:///docker.sock", {"KernelVersion": "6.10.0-linuxkit"}, "another machine"),
        ("unix:///docker.sock", {"SecurityOptions": ["name=rootless"]}, "rootless"),
        ("unix:///docker.sock", {"CgroupDriver": "none"}, "driver is none"),
    ],
)
def test_engines_whose_containers_cannot_be_limited_are_detected(
    host: str, differences: dict[str, Any], obstacle: str
) -> None:
    found = detect_cgroup_placement(INFO | differences, host).obstacle
    assert obstacle in found
    assert bool(found) == bool(obstacle)


class FakeDocker:
    """Records the HostConfig of each request to create a container."""

    docker_host = "unix:///docker.sock"

    def __init__(self, *, refuses_parents: bool = False) -> None:
        self.containers = self
        self.asked: list[dict[str, Any]] = []
        self._refuses_parents = refuses_parents

    async def create(self, config: dict[str, Any], *, name: str) -> str:
        self.asked.append(config["HostConfig"])
        if self._refuses_parents and "CgroupParent" in config["HostConfig"]:
            raise DockerError(400, 'cgroup-parent for systemd cgroup should be a valid slice named as "xxx.slice"')
        return name


async def placer_for(docker: Any, cgroups: Cgroups, **differences: Any) -> ParentCgroupPlacer:
    placer = ParentCgroupPlacer(
        docker, NodeReserveLimiter(ReserveSettings(), cgroups, lambda arguments: None, units=cgroups.root)
    )
    await placer.update_from_engine_info(INFO | differences)
    return placer


async def test_a_container_gets_half_of_the_process_ids_unless_it_has_a_limit(tmp_path: Path) -> None:
    docker = FakeDocker()
    placer = await placer_for(docker, make_machine(tmp_path, 2))
    await placer.create({"HostConfig": {}}, "a")
    await placer.create({"HostConfig": {"PidsLimit": 20_000}}, "b")
    assert docker.asked == [{"CgroupParent": "/hivemind", "PidsLimit": limit} for limit in (14_336, 20_000)]


async def test_limits_are_reapplied_before_a_container_start_and_not_read_at_creation(tmp_path: Path) -> None:
    docker, cgroups, limits_at_start = FakeDocker(), make_machine(tmp_path, 2), []
    placer = await placer_for(docker, cgroups)
    (cgroups.root / "hivemind").rename(tmp_path / "removed")

    async def start() -> None:
        limits_at_start.append(cgroups.read_limit("pids", "hivemind"))
        (cgroups.root / "hivemind/c1").mkdir()

    await placer.create({"HostConfig": {}}, "a")
    assert docker.asked == [{"CgroupParent": "/hivemind", "PidsLimit": 14_336}]
    assert not (cgroups.root / "hivemind").exists()
    await placer.start(SimpleNamespace(id="c1", start=start))
    assert limits_at_start == [DEFAULTS["pids"]]


async def test_incomplete_limits_are_not_cached_forever(tmp_path: Path, mock_clock: MockClock) -> None:
    cgroups = make_machine(tmp_path, 2)
    write_file(cgroups.root / "hivemind", "a file, where no group can be made")
    reserve = NodeReserveLimiter(ReserveSettings(), cgroups)
    assert not (await reserve.ensure_limits(CgroupPlacement())).amounts
    (cgroups.root / "hivemind").unlink()
    mock_clock.jump(3600)
    assert (await reserve.get_or_ensure_limits(CgroupPlacement())).amounts == DEFAULTS


@pytest.mark.parametrize("obstacle", ["the engine", "the kernel", "systemd"])
async def test_a_container_is_created_without_a_reserve(tmp_path: Path, obstacle: str) -> None:
    docker, cgroups = FakeDocker(refuses_parents=obstacle == "the engine"), make_machine(tmp_path, 2)
    if obstacle == "the kernel":
        write_file(cgroups.root / "hivemind", "a file, where no group can be made")
    with capture_logs() as logs:
        placer = await placer_for(docker, cgroups, CgroupDriver="systemd" if obstacle == "systemd" else "cgroupfs")
        assert await placer.create({"HostConfig": {}}, "a") == "a"
    assert docker.asked[-1] == {}
    assert "reserve_not_kept" in [line["event"] for line in logs]


def test_tasks_of_the_process_engine_do_not_escape_a_limit_of_the_daemon(tmp_path: Path) -> None:
    cgroups = make_machine(tmp_path, 2)
    assert task_cgroups.detect_cgroup_placement(cgroups) == CgroupPlacement()
    write_file(cgroups.root / "system.slice/memory.max", f"{GIB}\n")
    assert "/system.slice has a limit" in task_cgroups.detect_cgroup_placement(cgroups).obstacle


async def test_the_systemd_slice_is_not_stopped_early_in_a_shutdown(tmp_path: Path) -> None:
    calls: list[Sequence[str]] = []
    reserve = NodeReserveLimiter(ReserveSettings(), make_machine(tmp_path, 2), calls.append, units=tmp_path)
    for _ in range(2):
        await reserve.ensure_limits(CgroupPlacement(uses_systemd=True))
    assert "DefaultDependencies=no" in (tmp_path / "hivemind.slice.d/shutdown.conf").read_text()
    assert calls.count(["daemon-reload"]) == 1

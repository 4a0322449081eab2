"""Tests CPU limits with cgroup v1 and v2."""

from pathlib import Path

from runtime.engine.process.cpu_cgroups import CpuLimitCgroups


def test_limits_are_set_with_cgroup_v2(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").write_text("cpu memory")
    assert CpuLimitCgroups(tmp_path).create_limited_group("t1", 1.5) == str(
        tmp_path / "hivemind" / "t1" / "cgroup.procs"
    )
    assert (tmp_path / "hivemind" / "t1" / "cpu.max").read_text() == "150000 100000"
    for parent in (tmp_path, tmp_path / "hivemind"):
        assert (parent / "cgroup.subtree_control").read_text() == "+cpu"


def test_limits_are_set_with_cgroup_v1(tmp_path: Path) -> None:
    (tmp_path / "cpu").mkdir()
    assert CpuLimitCgroups(tmp_path).create_limited_group("t1", 0.001) == str(
        tmp_path / "cpu" / "hivemind" / "t1" / "cgroup.procs"
    )
    assert (tmp_path / "cpu" / "hivemind" / "t1" / "cpu.cfs_quota_us").read_text() == "1000"


def test_a_missing_cgroup_tree_is_handled(tmp_path: Path) -> None:
    (tmp_path / "cpu").write_text("a file, where a folder can not be made")
    groups = CpuLimitCgroups(tmp_path)
    assert groups.create_limited_group("t1", 1.0) is None
    groups.remove_group("t1")

"""Tests classification of host paths as empty, containing files, or not local to the node."""

import os
from pathlib import Path

import pytest

from runtime.volumes.mounting.path_kinds import classify_path, map_path_kinds


def test_only_regular_files_make_a_directory_non_empty(tmp_path: Path) -> None:
    (tmp_path / "cdrom0").mkdir()
    (tmp_path / "cdrom").symlink_to("cdrom0")
    os.mkfifo(tmp_path / "pipe")
    paths = [str(tmp_path), str(tmp_path / "pipe")]
    assert list(map_path_kinds(paths).values()) == ["empty", "homeless"]
    (tmp_path / "cdrom0/film").touch()
    assert list(map_path_kinds([str(tmp_path), str(tmp_path / "cdrom0/film")]).values()) == ["files", "files"]


@pytest.mark.parametrize(("file_system", "kind"), [("nfs4", "homeless"), ("cifs", "homeless"), ("ext4", "empty")])
def test_a_network_file_system_is_not_pinned_to_a_node(tmp_path: Path, file_system: str, kind: str) -> None:
    device = tmp_path.stat().st_dev
    mounts = f"36 35 {os.major(device)}:{os.minor(device)} / /mnt rw - {file_system} nas:/export rw\n"
    assert classify_path(str(tmp_path), mounts) == kind


def test_a_directory_with_a_mount_below_it_is_not_searched(tmp_path: Path) -> None:
    (tmp_path / "my disks/nas").mkdir(parents=True)
    mounts = f"36 35 0:999 / {tmp_path}/my\\040disks/nas rw - nfs4 nas:/export rw\n"
    assert classify_path(f"{tmp_path}/my disks", mounts) == "files"

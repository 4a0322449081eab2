"""Tests the creation of mount points inside read-only mounts."""

from pathlib import Path

from runtime.volumes.mounting.mount_points import list_inner_targets, make_mount_point


def test_a_target_belongs_to_its_nearest_enclosing_mount() -> None:
    assert list_inner_targets("/b", ["/b", "/bb", "/b/x/db", "/b/x/db/inner"]) == {"/b/x/db": "x/db"}


def test_nothing_is_replaced_or_created_through_a_link(tmp_path: Path) -> None:
    (volume := tmp_path / "volume").mkdir()
    (volume / "link").symlink_to(tmp_path)
    (volume / "dangling").symlink_to(tmp_path / "missing")
    (volume / "file").write_text("data")
    for path in ("link/new", "dangling", "file", "file/new", "a/b"):
        for is_file in (True, False):
            make_mount_point(volume, path, is_file=is_file)
    assert list(tmp_path.iterdir()) == [volume]
    assert ((volume / "file").read_text(), (volume / "a/b").read_text()) == ("data", "")

"""Tests the symlinks to mounts in a task's directory, which the task's user can modify."""

from pathlib import Path

import pytest

from runtime.engine.base import Mount
from runtime.engine.errors import InvalidSpec
from runtime.engine.process.volumes import Volumes
from tests.support.deep_tree import make_nested_directories


def test_the_engine_does_not_follow_links_created_by_a_task(tmp_path: Path) -> None:
    root, victim = tmp_path / "root", tmp_path / "victim"
    (victim / "cache").mkdir(parents=True)
    (victim / "cache" / "file").write_text("precious")
    (victim / "motd").write_text("precious")
    root.mkdir()
    mounts = [
        Mount(kind="volume", source="data", target="/data"),
        Mount(kind="volume", source="more", target="/data/more"),
        Mount(kind="tmpfs", source="", target="/run/cache"),
        Mount(kind="bind", source=str(tmp_path), target="/run/motd"),
    ]
    volumes = Volumes(tmp_path / "volumes")
    paths = volumes.link(root, mounts, 1.0, None)
    (paths["more"] / "kept").touch()
    (root / "run").rename(root / "old")
    (root / "run").symlink_to(victim)
    volumes.link(root, mounts, 1.0, None)
    assert (victim / "cache" / "file").read_text() == (victim / "motd").read_text() == "precious"
    assert (root / "data" / "more" / "kept").exists()


def test_a_volume_of_any_depth_is_removed(tmp_path: Path) -> None:
    """Python's own function fails, and ended the daemon."""
    volumes = Volumes(tmp_path / "volumes")
    for name in ("deep", "other"):
        volumes.create(name, {}, "local", 1.0)
    make_nested_directories(tmp_path / "volumes" / "deep" / "data")
    volumes.discard("deep")
    volumes.purge()
    assert [path.name for path in (tmp_path / "volumes").iterdir()] == ["other"]


@pytest.mark.parametrize(
    "inner", [Mount(kind="tmpfs", source="", target="/app/cache"), Mount(kind="bind", source="/", target="/app/config")]
)
def test_a_nested_mount_deletes_no_files_of_the_outer_mount(tmp_path: Path, inner: Mount) -> None:
    """Docker only hides them. Here the outer mount is a link, so its files would be replaced."""
    root, app = tmp_path / "root", tmp_path / "app"
    root.mkdir()
    (app / "cache").mkdir(parents=True)
    files = [app / "cache/file", app / "config"]
    for file in files:
        file.write_text("precious")
    mounts = [Mount(kind="bind", source=str(app), target="/app"), inner]
    volumes = Volumes(tmp_path / "volumes")
    with pytest.raises(InvalidSpec, match=inner.target):
        volumes.link(root, mounts, 1.0, None)
    assert [file.read_text() for file in files] == ["precious", "precious"]

    for file in files:
        file.unlink()
    volumes.link(root, mounts, 1.0, None)
    (app / "cache/of the first run").touch()
    volumes.link(root, mounts, 1.0, None)
    assert (app / "cache/of the first run").exists() is (inner.kind == "bind")

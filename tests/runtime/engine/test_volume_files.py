"""Tests permissions of volumes and their directories, set directly and through the engine."""

import os
from pathlib import Path
from typing import Any

import pytest
import trio

from runtime.engine.base import Mount
from runtime.engine.docker import volume_permissions
from runtime.engine.errors import InvalidSpec
from runtime.engine.sub_directories import make_sub_directory
from runtime.engine.volume_permissions import DirectoryPermissions, apply_directory_permissions

pytestmark = pytest.mark.needs("root")


async def test_the_group_changes_and_the_owner_is_kept(bench: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The group of a volume changes, and its owner stays, also if the daemon cannot reach the files of the engine."""
    engine, image = bench.engine, "busybox:local"
    for reachable in (True, False) if engine.name == "docker" else (True,):
        if not reachable:
            monkeypatch.setattr(volume_permissions, "is_reachable", lambda volume: False)
        name = f"{bench.labels['hivemind.test']}-{reachable}"
        volume = await engine.create_volume(name, labels=bench.labels)
        os.chown(volume.path, 999, 0)
        os.chmod(volume.path, 0o750)
        await engine.set_access(volume, DirectoryPermissions(gid=4000), image=image)
        await engine.set_access(volume, DirectoryPermissions(gid=4000), image=image)
        if reachable:
            await engine.make_directory(volume, "a", image=image)
        for path in (volume.path, *([f"{volume.path}/a"] if reachable else [])):
            status = os.stat(path)
            assert (status.st_uid, status.st_gid, status.st_mode & 0o7777) == (999, 4000, 0o2770)


def test_the_group_may_write_to_all_files_of_the_volume(tmp_path: Path) -> None:
    """But files outside it stay as they are, and the walk through them takes place once."""
    outside, volume = tmp_path / "outside", tmp_path / "volume"
    outside.write_text("")
    outside.chmod(0o600)
    (volume / "folder").mkdir(parents=True)
    (volume / "folder/file").write_text("")
    (volume / "folder/file").chmod(0o700)
    (volume / "folder/link").symlink_to(outside)
    apply_directory_permissions(volume, DirectoryPermissions(gid=4000))
    assert [
        (path.stat().st_gid, path.stat().st_mode & 0o7777) for path in (volume / "folder", volume / "folder/file")
    ] == [
        (4000, 0o2775),
        (4000, 0o760),
    ]
    assert (outside.stat().st_gid, outside.stat().st_mode & 0o7777) == (0, 0o600)
    (volume / "folder/late").write_text("")
    os.chown(volume / "folder/late", 0, 0)
    apply_directory_permissions(volume, DirectoryPermissions(gid=4000))
    assert (volume / "folder/late").stat().st_gid == 0


def test_files_that_another_container_removes_meanwhile_are_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chown, names = os.chown, ("a", "b", "c")

    def remove_first(path: Any, *args: Any, **options: Any) -> None:
        (tmp_path / "b").unlink(missing_ok=True)
        chown(path, *args, **options)

    for name in names:
        (tmp_path / name).touch()
    monkeypatch.setattr(os, "chown", remove_first)
    apply_directory_permissions(tmp_path, DirectoryPermissions(gid=4000))
    assert {(path.name, path.stat().st_gid) for path in tmp_path.iterdir()} == {("a", 4000), ("c", 4000)}


def test_a_container_may_change_the_permissions_afterwards(tmp_path: Path) -> None:
    """PostgreSQL does, and refuses to start with others."""
    try:
        os.setxattr(tmp_path, "trusted.test", b"")
    except OSError:
        pytest.skip("this file system has no trusted attributes, or they need more rights")
    apply_directory_permissions(tmp_path, DirectoryPermissions(gid=4000))
    tmp_path.chmod(0o700)
    apply_directory_permissions(tmp_path, DirectoryPermissions(gid=4000))
    assert tmp_path.stat().st_mode & 0o7777 == 0o700
    apply_directory_permissions(tmp_path, DirectoryPermissions(gid=4001))
    assert (tmp_path.stat().st_gid, tmp_path.stat().st_mode & 0o7777) == (4001, 0o2770)


def test_a_directory_stays_within_its_volume(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    volume.mkdir()
    (volume / "etc").symlink_to("/etc")
    (volume / "file").write_text("")
    make_sub_directory(volume, "file")
    make_sub_directory(volume, "a//b/")
    assert (volume / "a/b").is_dir()
    for path in ("etc", "etc/x", "file/x"):
        with pytest.raises(InvalidSpec, match="is a file or a symbolic link"):
            make_sub_directory(volume, path)


async def test_a_volume_sub_path_is_mounted(bench: Any) -> None:
    engine = bench.engine
    volume = await engine.create_volume(f"{bench.labels['hivemind.test']}-data", labels=bench.labels)
    await engine.make_directory(volume, "sites/one", image="busybox:local")
    mount = Mount(kind="volume", source=volume.name, target="/www", sub_path="sites/one")
    dot = "." if engine.name == "process" else ""
    spec = bench.spec(f"echo hello > {dot}/www/index.html; exec sleep 1000", mounts=(mount,))
    engine_id = await engine.create(spec)
    await engine.start(engine_id)
    # The container runs before its script has written the file.
    read = f"until grep hello {dot}/www/index.html; do sleep 0.05; done 2>/dev/null"
    assert (await engine.exec(engine_id, ["sh", "-c", read], timeout_s=60)).output == b"hello\n"
    assert await trio.Path(volume.path, "sites/one/index.html").read_text() == "hello\n"
    state = await engine.inspect(engine_id)
    assert state.writes == spec.writes == {volume.name}

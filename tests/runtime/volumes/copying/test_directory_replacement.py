"""Tests that a volume's directory is replaced atomically."""

import errno
import os
import shutil
import socket
import stat
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from runtime.volumes.copying import directory_replacement
from runtime.volumes.copying.directory_replacement import copy_contents, replace_contents


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    data = tmp_path / "volume/_data"
    data.mkdir(parents=True)
    (data / "old").write_text("old")
    return data


def write_new_contents(new: Path) -> str:
    (new / "new").write_text("new")
    (new / "sub").mkdir(mode=0o700)
    return "filled"


def list_names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


def test_new_contents_replace_all_old_ones(volume: Path) -> None:
    assert replace_contents(volume, write_new_contents) == "filled"
    assert list_names(volume) == ["new", "sub"]
    assert list_names(volume.parent) == ["_data"], "nothing is left beside it"


def test_a_failure_leaves_the_old_contents(volume: Path) -> None:
    def fail(new: Path) -> None:
        write_new_contents(new)
        raise OSError(errno.ENOSPC, "no room")

    with pytest.raises(OSError, match="no room"):
        replace_contents(volume, fail)
    assert (list_names(volume), list_names(volume.parent)) == (["old"], ["_data"])


def test_leftovers_of_a_crash_are_removed(volume: Path) -> None:
    left = volume.parent / ".hivemind-new-dead"
    left.mkdir()
    (left / "half").touch()
    replace_contents(volume, write_new_contents)
    assert list_names(volume.parent) == ["_data"]


@pytest.fixture
def own_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    """Directories behave like those with a project quota, for which rename(2) fails with EXDEV."""

    def refuse(*_: object) -> None:
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))

    monkeypatch.setattr(directory_replacement, "_swap_atomically", refuse)


@pytest.mark.usefixtures("own_quota")
def test_a_directory_with_its_own_quota_is_replaced_by_copying(volume: Path) -> None:
    replace_contents(volume, write_new_contents)
    assert (list_names(volume), list_names(volume.parent)) == (["new", "sub"], ["_data"])
    assert (volume / "sub").stat().st_mode & 0o777 == 0o700


@pytest.mark.usefixtures("own_quota")
def test_a_full_quota_leaves_the_old_contents(volume: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    copy = directory_replacement.copy_contents

    def copy_some(source: Path, target: Path) -> None:
        copy(source, target)
        if (target / "new").exists():
            (target / "sub").rmdir()
            raise OSError(errno.EDQUOT, "quota exceeded")

    monkeypatch.setattr(directory_replacement, "copy_contents", copy_some)
    with pytest.raises(OSError, match="quota exceeded"):
        replace_contents(volume, write_new_contents)
    assert (list_names(volume), list_names(volume.parent)) == (["old"], ["_data"])


def read_tree(folder: Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() if path.is_file() else "" for path in folder.rglob("*")}


def after_kills(volume: Path, work: Callable[[Path], object], folder: Path) -> list[Path]:
    """Copies of the volume with what is beside it, for each state in which a kill could leave `work`."""
    states: list[dict[str, str]] = []

    def look(frame: FrameType, event: str, argument: object) -> Any:
        if frame.f_code.co_filename not in (directory_replacement.__file__, shutil.__file__):
            return None
        if (state := read_tree(volume.parent)) not in states:
            shutil.copytree(volume.parent, folder / str(len(states)))
            states.append(state)
        return look

    before = sys.gettrace()
    sys.settrace(look)
    try:
        work(volume)
    finally:
        sys.settrace(before)
    return [folder / str(number) / volume.name for number in range(len(states))]


@pytest.mark.parametrize("has_quota", [False, True])
def test_a_kill_at_any_step_leaves_the_old_or_the_new_contents(
    volume: Path, tmp_path: Path, has_quota: bool, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if the next daemon is killed while it undoes the restore."""

    def remove_stepwise(path: Path) -> None:
        shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)

    if has_quota:
        request.getfixturevalue("own_quota")
    monkeypatch.setattr(os, "sync", lambda: None)
    monkeypatch.setattr(directory_replacement, "remove_tree", remove_stepwise)
    (volume / "older").write_text("older")
    old, new = read_tree(volume), {"new": "new", "sub": ""}
    killed = after_kills(volume, lambda directory: replace_contents(directory, write_new_contents), tmp_path / "first")
    mixed = [each for each in killed if read_tree(each) not in (old, new)]
    assert bool(mixed) is has_quota
    if mixed:
        killed += after_kills(mixed[-1], directory_replacement.undo_interrupted_overwrite, tmp_path / "second")
    results = []
    for each in killed:
        directory_replacement.remove_left_over(each)
        directory_replacement.undo_interrupted_overwrite(each)
        assert list_names(each.parent) == ["_data"]
        results.append(read_tree(each))
    assert [each for each in results if each not in (old, new)] == []
    assert old in results
    assert new in results


def test_copies_keep_modes_links_and_times(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    source.mkdir()
    target.mkdir()
    (source / "file").write_text("x")
    (source / "file").chmod(0o4751)
    os.utime(source / "file", (1_600_000_000, 1_600_000_000))
    (source / "link").symlink_to("nowhere")
    source.chmod(0o1777)
    copy_contents(source, target)
    copied = (target / "file").stat()
    assert (copied.st_mode & 0o7777, int(copied.st_mtime)) == (0o4751, 1_600_000_000)
    assert (target / "link").readlink() == Path("nowhere")
    assert target.stat().st_mode & 0o7777 == 0o1777


def test_copies_keep_hard_links_holes_pipes_and_attributes(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    (source / "sub").mkdir(parents=True)
    target.mkdir()
    with (source / "image").open("wb") as file:
        for at in (0, 8 << 20):
            file.seek(at)
            file.write(b"data")
        file.truncate(16 << 20)
    os.link(source / "image", source / "sub/same")
    os.mkfifo(source / "pipe")
    (source / "pipe").chmod(0o620)
    os.utime(source / "sub", (1_600_000_000, 1_600_000_000))
    # As those of Redis and MySQL, which stay when a container is killed.
    with socket.socket(socket.AF_UNIX) as listener:
        folder = os.open(source, os.O_RDONLY)
        listener.bind(f"/proc/self/fd/{folder}/sock")
        os.close(folder)
    copy_contents(source, target)
    image = (target / "image").stat()
    assert (target / "image").read_bytes() == (source / "image").read_bytes()
    assert (image.st_ino, image.st_nlink) == ((target / "sub/same").stat().st_ino, 2)
    assert image.st_blocks * 512 < 1 << 20
    assert stat.filemode((target / "pipe").stat().st_mode) == "prw--w----"
    assert int((target / "sub").stat().st_mtime) == 1_600_000_000
    assert list_names(target) == ["image", "pipe", "sub"]

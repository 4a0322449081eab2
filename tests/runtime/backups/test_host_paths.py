"""Tests backup access to host paths: no untrusted symlink is followed, and an interrupted swap loses no file."""

import errno
import itertools
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from consensus.model.backup_selection import make_exclusion_filter
from consensus.store.state import State
from runtime.volumes.copying.excluded_files import keep_excluded
from runtime.volumes.host_paths.content_swap import open_work_directory
from runtime.volumes.host_paths.safe_access import HostPathAccess, ResolvedHostPath
from runtime.volumes.results import VolumeError

OLD, NEW = {"a": "old", "b/c": "old", "cache/d": "old"}, {"a": "new", "e/f": "new"}


def write_tree(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


def read_tree(root):
    files = (each for each in root.rglob("*") if each.is_file() and ".hivemind" not in str(each.relative_to(root)))
    return {str(each.relative_to(root)): each.read_text() for each in files}


def make_access(home, *written, is_local=True):
    async def info():
        return SimpleNamespace(data_root="")

    async def list_containers(_labels):
        return [SimpleNamespace(status="running", writes={str(each)}) for each in written]

    return HostPathAccess(State, SimpleNamespace(info=info, list=list_containers), home / "own/data", is_local=is_local)


@pytest.mark.parametrize("target", ["../real", "{home}/real", "../real/media/.."])
async def test_a_link_is_followed_only_where_nobody_else_can_change_it(tmp_path, target):
    write_tree(tmp_path / "real/media", OLD)
    (tmp_path / "srv").mkdir(0o755)
    (tmp_path / "srv/link").symlink_to(target.format(home=tmp_path))
    for below in ("", "/media"):
        path = f"{tmp_path}/srv/link{below}"
        (tmp_path / "srv").chmod(0o755)
        async with make_access(tmp_path, path).open(path) as place:
            assert (place.real, place.parent.resolve() / place.name) == (real := f"{tmp_path}/real{below}", Path(real))
        with pytest.raises(VolumeError, match="srv/link is a symbolic link"):
            await make_access(tmp_path, tmp_path).check(path)
        (tmp_path / "srv").chmod(0o775)
        with pytest.raises(VolumeError, match="srv/link is a symbolic link"):
            await make_access(tmp_path).check(path)


@pytest.mark.parametrize(
    ("name", "message"),
    [("own", "files of"), ("own/data/raft", "files of"), ("loop", "Too many"), ("gone", "No such"), ("pipe", "Not a")],
)
async def test_other_paths_are_refused(tmp_path, name, message):
    (tmp_path / "own/data/raft").mkdir(parents=True)
    (tmp_path / "loop").symlink_to("loop")
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(VolumeError, match=message):
        await make_access(tmp_path).check(f"{tmp_path}/{name}")
    with pytest.raises(VolumeError, match="cannot see"):
        await make_access(tmp_path, is_local=False).check(f"{tmp_path}/{name}")


def test_a_download_is_inaccessible_to_other_users(tmp_path):
    path = write_tree(tmp_path / "media", OLD)
    with open_work_directory(ResolvedHostPath(tmp_path, str(path), {"own": str(path)}), is_file=False) as work:
        work.require_not_writable_by_containers()
    with (
        open_work_directory(ResolvedHostPath(tmp_path, str(path), {"/srv": str(tmp_path)}), is_file=False) as work,
        pytest.raises(VolumeError, match="mounts /srv"),
    ):
        work.require_not_writable_by_containers()
    (tmp_path / ".hivemind-restore-media").mkdir()
    (tmp_path / ".hivemind-restore-media").chmod(0o777)
    with (
        pytest.raises(VolumeError, match="other users"),
        open_work_directory(ResolvedHostPath(tmp_path, str(path), {}), is_file=False),
    ):
        pass


class Killed(BaseException):
    pass


@pytest.mark.parametrize("error", [Killed(), OSError(errno.EPERM, "Operation not permitted")], ids=["kill", "error"])
@pytest.mark.parametrize("resumes", [True, False])
def test_an_interrupted_exchange_is_resumed_or_undone(tmp_path, monkeypatch, error, resumes):
    rename, is_excluded = os.rename, make_exclusion_filter(["cache"])
    for step in itertools.count():
        path, calls = write_tree(tmp_path / f"{step}/media", OLD), itertools.count()
        path.chmod(0o751)

        def interrupt(*names, step=step, calls=calls):
            if next(calls) == step:
                raise error
            rename(*names)

        with open_work_directory(ResolvedHostPath(path.parent, str(path), {}), is_file=False) as work:
            write_tree(work.path / "new-1", NEW).chmod(0o710)
            with monkeypatch.context() as patch:
                patch.setattr(os, "rename", interrupt)
                try:
                    work.exchange("new-1", "before-1", is_excluded)
                except type(error):
                    pass
                else:
                    break
            if resumes:
                work.exchange("new-1", "before-1", is_excluded)
                assert (read_tree(path), path.stat().st_mode & 0o777) == (NEW | {"cache/d": "old"}, 0o710)
            for _ in range(2):
                work.exchange("before-1", "before-2", None)
                assert (read_tree(path), path.stat().st_mode & 0o777) == (OLD, 0o751)
    assert step > 6


def test_a_mount_point_keeps_its_work_directory_inside(tmp_path, monkeypatch):
    path = write_tree(tmp_path / "media", OLD)
    monkeypatch.setattr("runtime.volumes.host_paths.content_swap._list_mount_points", lambda: mounts)
    mounts = ["/", str(path)]
    with open_work_directory(ResolvedHostPath(tmp_path, str(path), {}), is_file=False) as work:
        write_tree(work.path / "new-1", NEW)
        work.exchange("new-1", "before-1", make_exclusion_filter(["c"]))
    assert (read_tree(path), read_tree(path / ".hivemind-restore/before-1")) == (NEW | {"b/c": "old"}, OLD)
    mounts.append(f"{path}/e")
    with (
        pytest.raises(VolumeError, match="e is a mount point"),
        open_work_directory(ResolvedHostPath(tmp_path, str(path), {}), is_file=False),
    ):
        pass


@pytest.mark.parametrize("can_link", [True, False])
def test_excluded_files_are_kept_without_following_a_link(tmp_path, monkeypatch, can_link):
    def refuse(*_names, **_options):
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    if not can_link:
        monkeypatch.setattr(os, "link", refuse)
    live = write_tree(
        tmp_path / "live", dict.fromkeys(["a.log", "saved.log", "x/y/b.log", "x/other", "out/c.log"], "live")
    )
    restored, outside = (
        write_tree(tmp_path / "restored", {"saved.log": "saved"}),
        write_tree(tmp_path / "outside", {"d.log": ""}),
    )
    (restored / "out").symlink_to(outside)
    (live / "in").symlink_to(outside)
    (live / "link.log").symlink_to("nowhere")
    for name in ("a.log", "x"):
        (live / name).chmod(0o751)
    assert keep_excluded(live, restored, make_exclusion_filter(["*.log"])) == ["out/c.log"]
    assert (read_tree(restored), read_tree(outside)) == (
        {"a.log": "live", "saved.log": "saved", "x/y/b.log": "live"},
        {"d.log": ""},
    )
    assert {(restored / name).stat().st_mode & 0o777 for name in ("a.log", "x")} == {0o751}
    assert (restored / "link.log").readlink() == Path("nowhere")


def test_excluded_files_are_kept_while_others_vanish(tmp_path):
    live = write_tree(tmp_path / "live", dict.fromkeys(["a.log", "gone.log", "gone/b.log", "x/c.log"], "live"))
    restored = write_tree(tmp_path / "restored", {"saved": "saved"})

    def delete_and_match(path):
        if path == "gone":
            (live / "gone").rename(tmp_path / "moved")
        elif path == "gone.log":
            (live / path).unlink()
        return path.endswith(".log")

    assert keep_excluded(live, restored, delete_and_match) == []
    assert read_tree(restored) == {"a.log": "live", "saved": "saved", "x/c.log": "live"}

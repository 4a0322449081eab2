"""Tests that syncing a client's folder into a volume applies its edits and preserves files written by containers."""

import hashlib
import io
import os
import shutil
import tarfile
import tempfile
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from api.formats.compose.loader.loading import FolderBackedVolume
from hivemind.deploying.folder_upload import index_folder
from runtime.volumes.archives.archive import ArchiveError
from runtime.volumes.results import VolumeBusy
from runtime.volumes.sync import folder_sync
from runtime.volumes.sync.folder_sync import sync_folder
from runtime.volumes.sync.last_sync_record import write_sync_record


def pack(members):
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz") as tar:
        for name, content in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return io.BytesIO(data.getvalue())


def write(top, files):
    """None deletes a path, and a Path makes a link. What is in the way goes."""
    for name, content in files.items():
        path = top / name
        for parent in reversed(path.relative_to(top).parents[:-1]):
            if (top / parent).is_symlink() or (top / parent).is_file():
                (top / parent).unlink()
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        elif path.is_symlink() or not isinstance(content, str):
            path.unlink(missing_ok=True)
        if isinstance(content, Path):
            path.symlink_to(content)
        elif content is not None:
            path.write_text(content)


def read(top):
    paths = [Path(root, name) for root, folders, files in os.walk(top) for name in (*folders, *files)]
    return {
        str(path.relative_to(top)): path.readlink() if path.is_symlink() else path.read_text()
        for path in paths
        if path.is_symlink() or path.is_file()
    }


class Pair:
    def __init__(self, top, files, **folder):
        self.local, self.volume = top / "local", top / "volume/_data"
        self.folder = FolderBackedVolume(self.local, **folder)
        self.local.mkdir()
        self.volume.mkdir(parents=True)
        write(self.local, files)
        self.sync()

    def sync(self, *, dry_run=False, created_at_s=0.0, **orders):
        index = replace(index_folder(self.folder), **orders)
        files = {e.content: (self.local / path).read_bytes() for path, e in index.entries.items() if e.kind == "file"}
        archive = pack({"index.json": msgspec.json.encode(index), **files})
        return sync_folder(self.volume, archive, dry_run=dry_run, created_at_s=created_at_s)


NAMES = st.sampled_from(["a", "b", "d", "d/a", "d/e", "d/e/a"])
STEPS = st.lists(st.tuples(st.booleans(), NAMES, st.sampled_from(["file", "file", "link", "none"])), max_size=4)


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.lists(STEPS, min_size=1, max_size=3), st.booleans(), st.booleans())
def test_a_sync_without_overwrite_never_loses_container_writes(rounds, read_only, keeps):
    with tempfile.TemporaryDirectory() as name, pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", lambda descriptor: None)
        top = Path(name)
        (outside := top / "outside").mkdir()
        pair, count = Pair(top, {"a": "first", "d/a": "first"}, read_only=read_only), 0
        for steps in rounds:
            for by_container, path, kind in steps:
                count += 1
                who = "container" if by_container else "local"
                content = {"file": f"{who} {count}", "link": outside if by_container else Path(f"local{count}")}
                write(pair.volume if by_container else pair.local, {path: content.get(kind)})
            before = read(pair.volume)
            orders = {"keep": [""]} if keeps else {}
            planned = pair.sync(dry_run=True, **orders)
            assert read(pair.volume) == before
            assert pair.sync(**orders) == planned
            after = read(pair.volume)
            theirs = {path: text for path, text in before.items() if text == outside or str(text).startswith("cont")}
            assert theirs.items() <= after.items()
            assert not list(outside.iterdir())
            if planned.conflicts:
                assert after == before
                assert not keeps
            else:
                assert all(after[path] == text for path, text in read(pair.local).items() if path in planned.copied)
                assert pair.sync(**orders).up_to_date
        untouched = not any(by_container for steps in rounds for by_container, _, _ in steps)
        assert not pair.sync(overwrite=[""]).conflicts
        if untouched and not keeps:
            assert read(pair.volume) == read(pair.local)


def test_local_edits_are_merged_with_changes_by_containers(tmp_path):
    pair = Pair(tmp_path, {"index.html": "one", "state": "seed", "install.php": "x", "run.sh": "x"})
    write(pair.volume, {"state": "orders", "install.php": None, "uploads/a": "photo"})
    (pair.volume / "index.html").chmod(0o640)
    write(pair.local, {"index.html": "two", "new/page": "new"})
    (pair.local / "run.sh").chmod(0o755)
    assert pair.sync().copied == ["index.html", "new", "new/page", "run.sh"]
    files = {"index.html": "two", "new/page": "new", "run.sh": "x", "state": "orders", "uploads/a": "photo"}
    assert read(pair.volume) == files
    assert [(pair.volume / name).stat().st_mode & 0o777 for name in ("index.html", "run.sh")] == [0o640, 0o755]


@pytest.mark.parametrize(("order", "state"), [("keep", "theirs"), ("overwrite", "mine")])
def test_one_conflict_blocks_all_edits_until_the_user_chooses(tmp_path, order, state):
    pair = Pair(tmp_path, {"code": "one", "state": "seed", "other": "seed"})
    write(pair.volume, {"state": "theirs", "other": "theirs"})
    write(pair.local, {"state": "mine", "code": "two"})
    assert pair.sync().conflicts == ["state"]
    assert read(pair.volume)["code"] == "one"
    pair.sync(**{order: [""]})
    assert read(pair.volume) == {"code": "two", "state": state, "other": "theirs"}
    assert pair.sync().up_to_date


@pytest.mark.parametrize(
    ("read_only", "deleted", "goes"), [(True, "a", True), (True, "abc", False), (False, "a", False)]
)
def test_a_clone_without_the_data_files_deletes_no_data(tmp_path, read_only, deleted, goes):
    pair = Pair(tmp_path, dict.fromkeys("abcd", "x"), read_only=read_only)
    write(pair.local, dict.fromkeys(deleted))
    assert pair.sync().left == ([] if goes else list(deleted))
    assert ("a" not in read(pair.volume)) is goes
    pair.sync(overwrite=list(deleted))
    assert read(pair.volume) == read(pair.local)


@pytest.mark.parametrize(
    ("read_only", "modified_at_s", "conflicts"),
    [(True, 50, []), (True, 150, ["page"]), (False, 50, ["new", "page"]), (False, 150, ["page"])],
)
def test_a_volume_filled_by_an_earlier_version_is_synced(tmp_path, read_only, modified_at_s, conflicts):
    pair = Pair(tmp_path, {"page": "one", "same": "x"}, read_only=read_only)
    write_sync_record(pair.volume, None)
    os.utime(pair.volume / "page", (modified_at_s, modified_at_s))
    write(pair.local, {"page": "two", "new": "x"})
    os.utime(pair.local / "new", (modified_at_s, modified_at_s))
    assert pair.sync(created_at_s=100.0).conflicts == conflicts
    assert read(pair.volume)["page"] == ("one" if conflicts else "two")


def test_a_new_empty_folder_is_no_conflict_in_a_volume_that_began_empty(tmp_path):
    pair = Pair(tmp_path, {})
    write_sync_record(pair.volume, None)
    (pair.local / "cache").mkdir()
    assert pair.sync(created_at_s=100.0).conflicts == []
    assert (pair.volume / "cache").is_dir()


def test_a_single_file_mount_keeps_its_inode(tmp_path):
    pair = Pair(tmp_path, {"x.conf": "the first", "unmounted": "x"}, parts=frozenset({"x.conf"}))
    with (pair.volume / "x.conf").open() as mounted:
        write(pair.local, {"x.conf": "second"})
        pair.sync()
        assert mounted.read() == "second"
    assert list(read(pair.volume)) == ["x.conf"]


def test_a_write_between_comparison_and_copy_is_preserved(tmp_path, monkeypatch):
    pair, create = Pair(tmp_path, {"state": "seed"}), folder_sync._create_entry

    def write_first(*arguments):
        write(pair.volume, {"state": "an order"})
        create(*arguments)

    monkeypatch.setattr(folder_sync, "_create_entry", write_first)
    write(pair.local, {"state": "mine"})
    with pytest.raises(VolumeBusy, match="has just changed 'state'"):
        pair.sync()
    assert read(pair.volume) == {"state": "an order"}


DIGEST = hashlib.sha256(b"x").hexdigest()


@pytest.mark.parametrize(
    ("entries", "contents", "message"),
    [
        ({"../a": ["file", DIGEST]}, b"x", "expected a relative path"),
        ({"/a": ["file", DIGEST]}, b"x", "expected a relative path"),
        ({"a": ["link", "elsewhere"], "a/b": ["file", DIGEST]}, b"x", "expected the directory of 'a/b'"),
        ({"a": ["file", "../index.json"]}, b"x", "lacks the contents of 'a'"),
        ({"a": ["directory"], "b": ["file", DIGEST]}, b"y", "'b' has changed while it was read"),
        ({"a": ["socket"]}, b"x", "index.json: Invalid enum value"),
    ],
)
def test_an_invalid_archive_changes_nothing(tmp_path, entries, contents, message):
    (volume := tmp_path / "_data").mkdir()
    archive = pack({"index.json": msgspec.json.encode({"entries": entries}), DIGEST: contents})
    with pytest.raises(ArchiveError, match=message):
        sync_folder(volume, archive, dry_run=False, created_at_s=0.0)
    assert list(tmp_path.rglob("*")) == [volume]

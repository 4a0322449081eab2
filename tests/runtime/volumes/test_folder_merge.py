"""Tests merging a volume's files into its synced folder."""

import hashlib
import os
import random
import shutil
from itertools import count

import pytest

from runtime.volumes.sharing import folder_merge
from runtime.volumes.sharing.folder_merge import FolderMerge
from runtime.volumes.sync.folder_plan import Entry

SQLITE = "SQLite format 3\0"


def write_tree(root, files):
    root.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def read_tree(root):
    return {str(each.relative_to(root)): each.read_text() for each in root.rglob("*") if each.is_file()}


@pytest.fixture(autouse=True)
def skip_flushes(monkeypatch):
    monkeypatch.setattr(folder_merge.btrfs, "sync", lambda path: None)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


class Scenario:
    def __init__(self, root, folder, uploaded=()):
        self.root, self.folder, self.attempts = root, root / "folder", count()
        write_tree(self.folder, folder)
        self.uploaded = {name: Entry("file", hashlib.sha256(uploaded[name].encode()).hexdigest()) for name in uploaded}
        self.uploaded |= {os.path.dirname(name): Entry("directory") for name in uploaded if "/" in name}

    def merge(self, volume, *, parts=("",), used=(), is_exposed=False, prepare=lambda unpacked: None):
        unpacked, kept = self.root / "unpacked", self.root / "kept" / str(next(self.attempts))
        shutil.rmtree(unpacked, ignore_errors=True)
        write_tree(unpacked, volume)
        prepare(unpacked)
        settings = {"parts": parts, "uploaded": self.uploaded, "used": used, "is_exposed": is_exposed}
        FolderMerge(unpacked, self.folder, **settings, journal=self.root / "journal").run(kept / "old", kept / "new")
        return read_tree(self.folder), read_tree(kept)


def test_live_files_win_and_deleted_uploads_do_not_return(tmp_path):
    uploaded = {"same": "1", "edited": "1", "written": "1", "queue/done": "1"}
    scene = Scenario(tmp_path, uploaded | {"edited": "user", "undeployed": "user"}, uploaded)
    inodes = [(scene.folder / name).stat().st_ino for name in ("", "same")]
    live = {"same": "1", "edited": "1", "written": "2", "new/file": "2"}
    assert scene.merge(live) == (
        live | {"undeployed": "user"},
        {"old/edited": "user", "old/written": "1", "old/queue/done": "1"},
    )
    assert [(scene.folder / name).stat().st_ino for name in ("", "same")] == inodes
    assert not (scene.folder / "queue").exists()


def test_only_mounted_parts_are_merged(tmp_path):
    scene = Scenario(tmp_path, {"a/in": "1", "a/out": "1", "out": "1"}, {"out": "1"})
    folder, _ = scene.merge({"a/in": "2", "a/out": "2", "b": "2"}, parts=("a/in",))
    assert folder == {"a/in": "2", "a/out": "1", "out": "1"}


def test_files_that_another_project_uses_stay(tmp_path):
    uploaded = {"both": "1", "deleted": "1", "mine": "1"}
    scene = Scenario(tmp_path, {"both": "theirs", "mine": "1", "theirs": "theirs"}, uploaded)
    assert scene.merge({"both": "ours", "deleted": "1", "ours": "ours"}, used=[""]) == (
        {"both": "theirs", "mine": "1", "theirs": "theirs", "ours": "ours"},
        {"new/both": "ours", "new/deleted": "1"},
    )


def test_a_writer_of_a_parent_directory_keeps_only_what_it_has_changed(tmp_path):
    scene = Scenario(tmp_path, {"stale": "1", "changed": "theirs"}, {"stale": "1", "changed": "1"})
    folder, _ = scene.merge({"stale": "2", "changed": "2"}, is_exposed=True)
    assert folder == {"stale": "2", "changed": "theirs"}


@pytest.mark.parametrize("is_used", [False, True])
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"a.db": SQLITE + "1", "a.db-wal": "1"}, {"a.db": SQLITE + "2"}),
        ({"a.db": SQLITE + "1"}, {"a.db": SQLITE + "2", "a.db-wal": "2"}),
        ({"pg/PG_VERSION": "16", "pg/base/1": "1"}, {"pg/PG_VERSION": "16", "pg/base/2": "2"}),
    ],
)
def test_all_files_of_a_database_come_from_the_same_side(tmp_path, old, new, is_used):
    folder, _ = Scenario(tmp_path, old).merge(new, used=[""] * is_used)
    assert folder == (old if is_used else new)


def test_links_in_the_folder_are_not_followed(tmp_path):
    write_tree(tmp_path / "outside", {"file": "outside"})
    scene = Scenario(tmp_path, {})
    (scene.folder / "directory").symlink_to(tmp_path / "outside")
    (scene.folder / "file").symlink_to(tmp_path / "outside/file")
    assert scene.merge({"directory/file": "2", "file": "2"})[0] == {"directory/file": "2", "file": "2"}
    assert read_tree(tmp_path / "outside") == {"file": "outside"}


@pytest.mark.needs("root")
def test_files_get_the_owner_that_containers_chose_but_never_root(tmp_path):
    scene = Scenario(tmp_path, {"same": "1", "changed": "1", "owned/file": "1"})
    for path in (scene.folder, *scene.folder.rglob("*")):
        os.chown(path, 1000, 1000)
    live = {"same": "1", "changed": "2", "owned/file": "1"}
    scene.merge(live, prepare=lambda unpacked: os.chown(unpacked / "owned", 999, 999))
    owners = {name: (scene.folder / name).stat().st_uid for name in ("", "same", "changed", "owned")}
    assert owners == {"": 1000, "same": 1000, "changed": 1000, "owned": 999}


class Crash(BaseException):
    pass


def make_files(rng, author):
    files = {}
    for top in "abcd":
        names = rng.choice([[], [top], [f"{top}/x"], [f"{top}/x", f"{top}/y"]])
        files |= {name: rng.choice([f"{author} {name}", "equal"]) for name in names}
    return files


@pytest.mark.parametrize("is_used", [False, True])
def test_repeating_an_interrupted_merge_loses_nothing_and_gives_the_newest_files(tmp_path, is_used):
    """The volume's containers run between the attempts, so what the first attempt added is out of date."""
    for seed in range(150):
        rng = random.Random(seed)
        old, first, second = (make_files(rng, author) for author in ("folder", "first", "second"))
        scene, steps = Scenario(tmp_path / str(seed), old), iter(range(rng.randrange(8), -1, -1))

        def crash_soon(original, steps=steps):
            def call(*arguments, **keywords):
                if not next(steps):
                    raise Crash
                return original(*arguments, **keywords)

            return call

        with pytest.MonkeyPatch.context() as patch:
            for name in ("link", "rename"):
                patch.setattr(os, name, crash_soon(getattr(os, name)))
            try:
                scene.merge(first, used=[""] * is_used)
            except Crash:
                assert (scene.root / "journal").exists() or read_tree(scene.folder) == old
        folder, _ = scene.merge(second, used=[""] * is_used)

        kept = {(name.split("/", 2)[2], text) for name, text in read_tree(scene.root / "kept").items()}
        assert {*old.items(), *second.items()} <= {*folder.items(), *kept}, seed
        assert (old if is_used else second).items() <= folder.items(), seed
        assert not [text for text in folder.values() if text.startswith("first")], seed

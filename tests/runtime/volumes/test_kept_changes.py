"""Tests comparing retained data with its snapshot, and merging its files into a volume in use."""

import os
import random
import shutil
from contextlib import suppress

import pytest

from runtime.volumes.kept.missing_file_merge import add_missing, fingerprint_paths
from runtime.volumes.kept.unreplicated_changes import list_changes


def write_files(root, *paths, text="old"):
    for path in paths:
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
        os.utime(root / path, (1, 1))


def read_files(root):
    return {os.fsencode(each.relative_to(root)): each.read_text() for each in root.rglob("*") if each.is_file()}


@pytest.mark.parametrize("seed", range(15))
def test_random_edits_are_detected_regardless_of_mtime_and_merged_without_overwriting(tmp_path, seed):
    rng, base, kept = random.Random(seed), tmp_path / "base", tmp_path / "kept"
    folders, names = ["a", "b c", "a/\udcff"], ["1", "é\n", "\udcfe"]
    paths = [f"{folder}/{name}" for folder in folders for name in names]
    write_files(base, *rng.sample(paths, 5))
    shutil.copytree(base, kept)
    for path in rng.sample(paths, 4):
        write_files(kept, path, text=rng.choice(["old", "new"]))
    with suppress(FileNotFoundError):
        (kept / rng.choice(folders)).rename(kept / "moved")
    old, new = read_files(base), read_files(kept)
    differing = {path for path, _ in old.items() ^ new.items()}
    expected = {path: "deleted" if path not in new else "modified" if path in old else "missing" for path in differing}
    assert {each.path: each.kind for each in list_changes(kept, base) if each.size} == expected
    add_missing(kept, base)
    assert read_files(base) == new | old


def test_files_of_databases_and_locks_are_not_recoverable_and_a_lossless_database_is_skipped(tmp_path):
    base, kept = tmp_path / "base", tmp_path / "kept"
    for root in (base, kept):
        write_files(root, "mysql/ibdata1", "pg/PG_VERSION")
    write_files(kept, "mysql/blog/posts.ibd", "app.db-journal", "git/HEAD.lock", "pg/pg_wal/1", "photo.jpg")
    os.mkfifo(kept / "pipe")
    found = {each.path: each.is_recoverable for each in list_changes(kept, base, ["pg"])}
    assert found == {
        b"photo.jpg": True,
        b"mysql/blog/posts.ibd": False,
        b"app.db-journal": False,
        b"git/HEAD.lock": False,
    }
    assert not list(list_changes(kept, base, [""]))


def test_a_merge_keeps_modes_and_follows_no_link(tmp_path):
    source, live, outside = tmp_path / "source", tmp_path / "live", tmp_path / "outside"
    write_files(source, "folder/a", "file", "new/script")
    (source / "new/script").chmod(0o750)
    (source / "link").symlink_to(outside)
    live.mkdir()
    outside.mkdir()
    (live / "folder").symlink_to(outside)
    (live / "file").symlink_to(outside / "file")
    add_missing(source, live)
    assert not list(outside.iterdir())
    assert (live / "new/script").stat().st_mode & 0o777 == 0o750
    paths = [b"folder/a", b"file", b"new/script", b"link"]
    pairs = zip(fingerprint_paths(source, paths), fingerprint_paths(live, paths), strict=True)
    assert [one == other for one, other in pairs] == [False, False, True, True]

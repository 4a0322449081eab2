"""Tests the volume scan that detects changes and SQLite databases during a backup."""

import os
import sqlite3
from contextlib import closing

import pytest

from runtime.backups.capture.directory_scan import scan_directory
from runtime.volumes import file_access
from runtime.volumes.backups import increment_format
from tests.support.waiting import wait_until


def scan(root):
    return scan_directory(root, lambda: None)


def rewrite_keeping_times(path):
    before = path.stat()
    path.write_text("new")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.mark.parametrize(
    "change", [rewrite_keeping_times, os.unlink, lambda path: path.chmod(0o600), lambda path: path.rename(f"{path}2")]
)
def test_any_change_is_detected(tmp_path, change):
    (file := tmp_path / "volume" / "folder" / "file").parent.mkdir(parents=True)
    file.write_text("old")
    before = scan(tmp_path / "volume")
    wait_until(lambda: tmp_path.touch() or tmp_path.stat().st_ctime > before.changed_at_s, 5, "the next tick")
    assert scan(tmp_path / "volume") == before
    change(file)
    assert scan(tmp_path / "volume").fingerprint != before.fingerprint


@pytest.mark.parametrize("name", ["state", "a b.db", os.fsdecode(b"caf\xe9"), "back\\slash", "new\nline"])
def test_sqlite_is_found_under_any_name_but_not_through_a_link(tmp_path, name):
    with closing(sqlite3.connect(tmp_path / "outside")) as connection:
        connection.execute("CREATE TABLE t (n)")
    (root := tmp_path / "volume").mkdir()
    (root / "link").symlink_to(tmp_path)
    (root / "Thumbs.db").write_bytes(bytes(4096))
    os.mkfifo(root / "pipe")
    assert not scan(root).database
    (tmp_path / "outside").rename(root / name)
    assert scan(root).database.encode()


def test_a_header_is_read_again_only_after_a_change(tmp_path, monkeypatch):
    (root := tmp_path / "volume").mkdir()
    (root / "pages").write_bytes(bytes(4096))
    assert not scan(root).ordinary, "a recent change may be followed by one that leaves the same ctime"
    monkeypatch.setattr(increment_format, "SETTLED_S", -60)
    before = scan(root)
    with monkeypatch.context() as patch:
        patch.setattr(file_access, "open_file", None)
        assert scan_directory(root, lambda: None, ordinary=before.ordinary) == before
    wait_until(lambda: tmp_path.touch() or tmp_path.stat().st_ctime > before.changed_at_s, 5, "the next tick")
    (root / "pages").write_bytes(b"SQLite format 3\0".ljust(4096))
    assert scan_directory(root, lambda: None, ordinary=before.ordinary).database == "pages"

"""Tests that directory listings continue when an entry is deleted concurrently."""

from pathlib import Path

import pytest

from runtime.directory_listing import list_folder, read_entries
from runtime.engine.process.volumes import Volumes


def test_a_vanished_entry_is_omitted(tmp_path: Path):
    for name in "abc":
        (tmp_path / name).write_text(name)
    listed = list_folder(tmp_path)
    (tmp_path / "b").unlink()
    assert [text for _, text in read_entries(listed, Path.read_text)] == ["a", "c"]


def test_other_errors_are_raised(tmp_path: Path):
    (tmp_path / "folder").mkdir()
    with pytest.raises(IsADirectoryError):
        list(read_entries(list_folder(tmp_path), Path.read_text))


def test_a_walk_continues_after_a_vanished_folder(tmp_path: Path):
    for name in "ab":
        (tmp_path / name).mkdir()
    (tmp_path / "b/file").touch()
    walk = tmp_path.rglob("*")
    first = next(walk)
    (tmp_path / "a").rmdir()
    assert {first, *walk} == {tmp_path / "a", tmp_path / "b", tmp_path / "b/file"}


def test_volumes_are_listed_while_one_is_deleted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """One thread lists the folder, and another one discards a volume before the first has read it."""
    volumes, iterdir = Volumes(tmp_path), Path.iterdir
    for name in ("deleted", "kept"):
        volumes.create(name, {}, "local", 0.0)

    def list_then_discard(folder: Path) -> list[Path]:
        entries = list(iterdir(folder))
        volumes.discard("deleted")
        return entries

    monkeypatch.setattr(Path, "iterdir", list_then_discard)
    assert [volume.name for volume in volumes.list({})] == ["kept"]

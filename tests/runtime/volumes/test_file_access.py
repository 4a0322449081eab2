"""Tests access to single files in a volume, which no path or symlink may escape."""

import io
import os
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from runtime.volumes import file_access
from runtime.volumes.file_access import ABSENT_VERSION, list_directory, open_file, write_file
from runtime.volumes.results import PathMissing, PathRefused, VolumeBusy

NAMES = [
    "",
    ".",
    "..",
    "folder",
    "file",
    "up",
    "absolute",
    "to-file",
    "inner",
    "pipe",
    "secret",
    "outside",
    "\0",
    "x" * 300,
]


def write(root, path, contents=b"new", *, version="", in_place=False, keep=lambda: None):
    return write_file(root, path, io.BytesIO(contents), version=version, in_place=in_place, keep=keep)


@pytest.fixture(scope="module")
def volume_with_links(tmp_path_factory):
    """A volume with links of all kinds to the folder `outside`."""
    base = tmp_path_factory.mktemp("trapped")
    (outside := base / "outside").mkdir()
    (outside / "secret").write_text("SECRET")
    for folder in (base / "volume", base / "volume" / "folder"):
        folder.mkdir()
        (folder / "file").write_text("own")
        os.mkfifo(folder / "pipe")
        links = {"up": "..", "absolute": outside, "to-file": outside / "secret", "inner": "folder"}
        for name, target in links.items():
            (folder / name).symlink_to(target)
    return base


@given(st.lists(st.sampled_from(NAMES), max_size=5).map("/".join), st.booleans())
def test_no_path_leads_out_of_the_volume(volume_with_links, path, in_place):
    root, refusals = volume_with_links / "volume", (PathMissing, PathRefused)
    with suppress(*refusals):
        assert "file" in [each.name for each in list_directory(root, path).entries]
    with suppress(*refusals), open_file(root, path) as file:
        assert file.read() in (b"own", b"new")
    with suppress(*refusals):
        write(root, path, in_place=in_place)
    assert sorted(os.listdir(volume_with_links)) == ["outside", "volume"]
    assert {each.name: each.read_text() for each in (volume_with_links / "outside").iterdir()} == {"secret": "SECRET"}


def test_a_listing_sorts_directories_first_and_includes_unusual_names(tmp_path, monkeypatch):
    (tmp_path / "z").mkdir()
    (tmp_path / "a").symlink_to("/etc")
    for name in (b"b\xff", b"c"):
        (tmp_path / os.fsdecode(name)).write_text("12345")
    monkeypatch.setattr(file_access, "MAX_ENTRIES", 3)
    found = list_directory(tmp_path, "/")
    assert [(each.name, each.type, each.target) for each in found.entries] == [
        ("z", "directory", ""),
        ("a", "link", "/etc"),
        ("b\ufffd", "file", ""),
    ]
    assert found.total == 4


@pytest.mark.parametrize("in_place", [False, True])
def test_a_replaced_file_is_backed_up_first_and_keeps_its_mode(tmp_path, in_place):
    (file := tmp_path / "file").write_text("the old contents")
    file.chmod(0o640)
    inode, kept = file.stat().st_ino, []
    write(tmp_path, "file", in_place=in_place, keep=lambda: kept.append(file.read_text()))
    assert (kept, file.read_text(), file.stat().st_mode & 0o777) == (["the old contents"], "new", 0o640)
    assert (file.stat().st_ino == inode, os.listdir(tmp_path)) == (in_place, ["file"])


def test_a_file_is_kept_if_it_has_changed_or_the_upload_is_interrupted(tmp_path):
    first = write(tmp_path, "file", b"first", version=ABSENT_VERSION)
    with pytest.raises(VolumeBusy, match="exists already"):
        write(tmp_path, "file", version=ABSENT_VERSION)
    with pytest.raises(VolumeBusy, match="has changed"):
        write(tmp_path, "file", version=first.version, keep=lambda: (tmp_path / "file").write_text("of a container"))

    class Broken(io.RawIOBase):
        def read(self, size=-1):
            raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        write_file(tmp_path, "file", Broken(), version="", in_place=True, keep=lambda: None)
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"file": "of a container"}

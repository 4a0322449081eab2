"""Tests packing, renaming and unpacking the tar archives of `hivemind cp`."""

import io
import os
import tarfile
from collections.abc import Iterable
from pathlib import Path

import pytest

from hivemind.cli.commands.containers import tar_stream


def open_archive(pieces: Iterable[bytes]) -> tuple[tarfile.TarFile, tarfile.TarInfo]:
    archive = tarfile.open(fileobj=io.BytesIO(b"".join(pieces)), mode="r|")  # noqa: SIM115
    root = archive.next()
    assert root is not None
    return archive, root


def read_tree(folder: Path) -> dict[str, object]:
    """The files below `folder`: their contents, or the targets of links."""
    return {
        path.relative_to(folder).as_posix(): os.readlink(path) if path.is_symlink() else path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if not path.is_dir() or path.is_symlink()
    }


@pytest.fixture
def source(tmp_path: Path) -> Path:
    folder = tmp_path / "source"
    (folder / "locked").mkdir(parents=True)
    (folder / "a").write_bytes(b"x" * 700_000)
    os.link(folder / "a", folder / "same")
    (folder / "link").symlink_to("a")
    (folder / ("long" * 40)).write_text("ü")
    (folder / "locked/b").write_text("b")
    (folder / "locked").chmod(0o555)
    (folder / "a").chmod(0o751)
    return folder


@pytest.mark.parametrize("name", ["copy", "."])
def test_a_directory_keeps_its_files_modes_and_links(source: Path, tmp_path: Path, name: str) -> None:
    target = tmp_path / "target"
    target.mkdir()
    (target / "copy").mkdir()
    (target / "copy/link").write_text("was here before")
    archive, root = open_archive(tar_stream.pack(source, "source"))
    # As between two containers: the archive is renamed without touching a disk.
    archive, root = open_archive(tar_stream.repack_with_renamed_root(archive, root, "between"))
    tar_stream.unpack(archive, root, name, target)
    made = target / name
    assert {key: value for key, value in read_tree(made).items() if not key.startswith("copy/")} == read_tree(source)
    assert (made / "a").samefile(made / "same")
    assert (made / "a").stat().st_mode == (source / "a").stat().st_mode
    assert (made / "locked").stat().st_mode & 0o777 == 0o555
    assert (made / "a").stat().st_uid == os.getuid()


def test_a_single_file_and_a_followed_link_are_archived(source: Path, tmp_path: Path) -> None:
    for follow, expected in ((False, "a"), (True, b"x" * 700_000)):
        archive, root = open_archive(tar_stream.pack(source / "link", "c", follow=follow))
        tar_stream.unpack(archive, root, "c", tmp_path)
        assert read_tree(tmp_path)["c"] == expected


def make_malicious_archive(*members: tuple[str, bytes, str]) -> Iterable[bytes]:
    """An archive as only a container that is up to no good sends it."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, kind, linkname in (("d", tarfile.DIRTYPE, ""), *members):
            member = tarfile.TarInfo(name)
            member.type, member.linkname, member.mode = kind, linkname, 0o755
            archive.addfile(member)
    return [packed.getvalue()]


@pytest.mark.parametrize(
    "members",
    [
        [("d/../../out", tarfile.REGTYPE, "")],
        [("d/link", tarfile.SYMTYPE, "/tmp"), ("d/link/out", tarfile.REGTYPE, "")],
        [("d/hard", tarfile.LNKTYPE, "../../secret")],
        [("d/disk", tarfile.BLKTYPE, "")],
    ],
)
def test_nothing_is_written_outside_of_the_target(tmp_path: Path, members: list[tuple[str, bytes, str]]) -> None:
    target = tmp_path / "target"
    target.mkdir()
    archive, root = open_archive(make_malicious_archive(*members))
    with pytest.raises(tar_stream.Unsafe):
        tar_stream.unpack(archive, root, "d", target)
    assert [path.name for path in tmp_path.iterdir()] == ["target"]

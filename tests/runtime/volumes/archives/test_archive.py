"""Tests that archives restore every byte, mode, owner and link, and incomplete ones are rejected."""

import errno
import gzip
import io
import os
import random
import shutil
import stat
import struct
import subprocess
import tarfile
import threading
import tracemalloc
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from runtime.volumes.archives.archive import (
    ArchiveError,
    contents,
    read_archive,
    verify_archive_checksum,
    write_archive,
)
from runtime.volumes.archives.xattrs import attributes


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    root = tmp_path / "tree"
    (root / "a/b").mkdir(parents=True)
    (root / "a/random").write_bytes(random.Random(1).randbytes(700_000))
    (root / "a/b/zeros").write_bytes(bytes(300_000))
    (root / "empty").touch()
    (root / "a/b/name with ünicode").write_text("x")
    os.link(root / "a/random", root / "hard")
    (root / "link").symlink_to("/etc/hostname")
    (root / "a/b").chmod(0o2750)
    (root / "empty").chmod(0o4711)
    for name in ("empty", "link"):
        os.utime(root / name, (1_700_000_000, 1_700_000_000), follow_symlinks=False)
    return root


def pack_archive(root: Path, compression: Any) -> bytes:
    pieces: list[bytes] = []
    write_archive(root, pieces.append, compression)
    return b"".join(pieces)


def describe_files(root: Path) -> dict[str, Any]:
    found = {}
    for path in [root, *sorted(root.rglob("*"))]:
        state = path.lstat()
        held: object = path.readlink() if path.is_symlink() else path.read_bytes() if path.is_file() else None
        name = path.relative_to(root).as_posix()
        found[name] = (stat.S_IMODE(state.st_mode), state.st_uid, state.st_gid, int(state.st_mtime), held)
    return found


def unpack_archive(data: bytes, tmp_path: Path) -> Path:
    root = tmp_path / "unpacked"
    root.mkdir()
    read_archive(root, io.BytesIO(data))
    return root


@pytest.mark.parametrize("compression", ["gzip", "zstd"])
def test_an_archive_restores_everything(tree: Path, tmp_path: Path, compression: str) -> None:
    found = unpack_archive(pack_archive(tree, compression), tmp_path)
    assert describe_files(found) == describe_files(tree)
    assert (found / "hard").stat().st_ino == (found / "a/random").stat().st_ino
    assert contents(found).files == contents(tree).files
    assert 700_001 <= contents(found).size_bytes < 800_000, "the zeros are holes now"
    assert contents(tree).size_bytes == 700_000 + 300_000 + 1, "a file of two names counts once"


def test_extended_attributes_are_restored(tmp_path: Path) -> None:
    """Those of a user as text and as bytes, and a default access control list, which new files would inherit."""
    root = tmp_path / "tree"
    (root / "folder").mkdir(parents=True)
    (root / "folder/file").touch()
    (root / "folder/plain").touch()
    # linux/posix_acl_xattr.h: version 2; user::rwx, user:7:rwx, group::r-x, mask::rwx, other::---.
    entries = [(1, 7, 0xFFFFFFFF), (2, 7, 7), (4, 5, 0xFFFFFFFF), (16, 7, 0xFFFFFFFF), (32, 0, 0xFFFFFFFF)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in entries)
    try:
        os.setxattr(root / "folder/file", "user.text", b"a=\xc3\xbc\n")
        os.setxattr(root / "folder/file", "user.bytes", b"\xff\0")
        os.setxattr(root / "folder", "system.posix_acl_default", acl)
    except OSError as error:
        pytest.skip(f"the file system of {tmp_path} has no extended attributes: {error}")
    found = unpack_archive(pack_archive(root, "zstd"), tmp_path)
    assert attributes(str(found / "folder/file")) == {"user.text": b"a=\xc3\xbc\n", "user.bytes": b"\xff\0"}
    assert attributes(str(found / "folder")) == {"system.posix_acl_default": acl}
    assert attributes(str(found / "folder/plain")) == {}


@pytest.mark.parametrize("compression", ["gzip", "zstd"])
def test_truncated_damaged_and_extended_archives_are_rejected(tree: Path, tmp_path: Path, compression: str) -> None:
    data = pack_archive(tree, compression)
    flipped = bytearray(data)
    flipped[len(data) // 2] ^= 1
    for number, bad in enumerate([data[: len(data) // 2], data[:-1], data[:2], b"", bytes(flipped), data + b"x"]):
        root = tmp_path / str(number)
        root.mkdir()
        with pytest.raises(ArchiveError):
            read_archive(root, io.BytesIO(bad))


@pytest.mark.parametrize("compression", ["gzip", "zstd"])
def test_a_sparse_file_needs_little_memory_and_disk(tmp_path: Path, compression: str) -> None:
    """Zeros are compressed so well that a small part of an archive may stand for a file larger than the memory."""
    root = tmp_path / "tree"
    root.mkdir()
    with (root / "image").open("wb") as file:
        file.write(b"begin")
        file.seek(128 << 20)
        file.write(b"end")
        file.truncate(130 << 20)
    data = pack_archive(root, compression)
    tracemalloc.start()
    try:
        found = unpack_archive(data, tmp_path) / "image"
        assert tracemalloc.get_traced_memory()[1] < 80 << 20
    finally:
        tracemalloc.stop()
    assert found.stat().st_size == 130 << 20
    assert found.stat().st_blocks * 512 < 1 << 20
    with found.open("rb") as file:
        assert file.read(6) == b"begin\0"
        file.seek(128 << 20)
        assert file.read(4) == b"end\0"


def test_files_deleted_or_replaced_by_links_meanwhile_are_omitted(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A race: an app deletes files that were just listed, or replaces them with links to files outside the volume."""
    listed = os.listdir

    def then_gone(path: str) -> list[str]:
        names = listed(path)
        if os.path.realpath(path) == str(tree):
            (tree / "a/random").unlink()
            (tree / "empty").unlink()
            (tree / "empty").symlink_to("/etc/hostname")
        return names

    monkeypatch.setattr(os, "listdir", then_gone)
    lstat = os.lstat
    regular = lstat(tree / "hard")
    monkeypatch.setattr(os, "lstat", lambda path: regular if str(path).endswith("/empty") else lstat(path))
    data = pack_archive(tree, "zstd")
    monkeypatch.undo()
    found = unpack_archive(data, tmp_path)
    assert sorted(path.name for path in found.rglob("*")) == ["a", "b", "hard", "link", "name with ünicode", "zeros"]


def test_a_directory_deleted_meanwhile_fails_the_archive(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A race: a user deletes the volume while it is backed up."""
    listed = os.listdir

    def then_gone(path: str) -> list[str]:
        names = listed(path)
        if os.path.realpath(path) == str(tree):
            tree.rename(tree.with_name("gone"))
        return names

    monkeypatch.setattr(os, "listdir", then_gone)
    for _ in range(2):
        with pytest.raises(ArchiveError, match="deleted"):
            pack_archive(tree, "zstd")


def test_a_new_file_that_reuses_a_deleted_inode_is_not_a_hard_link(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A race: an app deletes a file that was just packed, and the next one, with two names, gets its inode."""
    root = tmp_path / "tree"
    (root / "b").mkdir(parents=True)
    (root / "a").write_text("old")
    listed = os.listdir

    def then_replaced(path: str) -> list[str]:
        if os.path.samefile(path, root / "b"):
            (root / "a").rename(root / "b/new")
            (root / "b/new").write_text("new")
            os.link(root / "b/new", root / "b/other")
        return listed(path)

    monkeypatch.setattr(os, "listdir", then_replaced)
    found = unpack_archive(pack_archive(root, "zstd"), tmp_path)
    held = {name: (found / name).read_text() for name in ("a", "b/new", "b/other")}
    assert held == {"a": "old", "b/new": "new", "b/other": "new"}
    assert (found / "b/new").stat().st_nlink == 2


def test_an_uncompressed_tar_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ArchiveError, match="gzip or zstd"):
        read_archive(tmp_path, io.BytesIO(bytes(10_240)))


def make_malicious_archive(*members: tuple[str, bytes, str]) -> bytes:
    buffer = io.BytesIO()
    with gzip.GzipFile(fileobj=buffer, mode="wb") as out, tarfile.open(fileobj=out, mode="w") as tar:
        for name, kind, target in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, target
            tar.addfile(member)
    return buffer.getvalue()


@pytest.mark.parametrize(
    "members",
    [
        [("../outside", tarfile.REGTYPE, "")],
        [("inside/../../outside", tarfile.REGTYPE, "")],
        [("link", tarfile.SYMTYPE, "{out}"), ("link/outside", tarfile.REGTYPE, "")],
        [("link", tarfile.SYMTYPE, ".."), ("link/outside", tarfile.REGTYPE, "")],
        [("hard", tarfile.LNKTYPE, "../secret")],
        [("pipe", tarfile.FIFOTYPE, ""), ("pipe", tarfile.REGTYPE, "")],
        [
            ("a", tarfile.DIRTYPE, ""),
            ("b", tarfile.SYMTYPE, "a"),
            ("b", tarfile.DIRTYPE, ""),
            ("b", tarfile.SYMTYPE, "{out}"),
        ],
        [("hard", tarfile.LNKTYPE, "{out}/secret")],
        [("a", tarfile.DIRTYPE, ""), ("a/link", tarfile.SYMTYPE, "{out}/outside"), ("a/link", tarfile.REGTYPE, "")],
    ],
)
def test_nothing_is_written_or_linked_outside(tmp_path: Path, members: list[Any]) -> None:
    root, out = tmp_path / "root", tmp_path
    root.mkdir()
    (out / "secret").write_text("secret")
    members = [(name, kind, target.format(out=out)) for name, kind, target in members]
    with pytest.raises(ArchiveError):
        read_archive(root, io.BytesIO(make_malicious_archive(*members)))
    assert not (out / "outside").exists()
    assert not (root / "hard").exists()


def test_an_absolute_name_is_extracted_as_a_relative_one(tmp_path: Path) -> None:
    read_archive(tmp_path, io.BytesIO(make_malicious_archive(("/etc/inside", tarfile.REGTYPE, ""))))
    assert (tmp_path / "etc/inside").exists()


@pytest.mark.parametrize("damage", ["no end", "half a header", "wrong header", "second archive", "disk image"])
def test_a_damaged_tar_in_a_valid_gzip_file_is_rejected(tmp_path: Path, damage: str) -> None:
    """As from `tar -c . | gzip` when tar was killed. tarfile takes all these for the end of the archive."""
    plain = io.BytesIO()
    with tarfile.open(fileobj=plain, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for name in ("a", "b"):
            tar.addfile(tarfile.TarInfo(name))
    whole = plain.getvalue()
    data = {
        "no end": whole[:512],
        "half a header": whole[:700],
        "wrong header": whole[:512] + b"x" * 512 + whole[1024:],
        "second archive": whole + whole,
        "disk image": bytes(1024) + b"superblock" * 1000,
    }[damage]
    with pytest.raises(ArchiveError, match="incomplete archive"):
        read_archive(tmp_path, io.BytesIO(gzip.compress(data)))


def test_times_links_and_odd_attributes_are_exact(tmp_path: Path) -> None:
    root, outside = tmp_path / "tree", tmp_path / "outside"
    (root / "folder").mkdir(parents=True)
    (root / "file").touch()
    outside.touch(mode=0o600)
    os.mkfifo(root / "pipe")
    (root / "link").symlink_to(outside)
    (root / "dangling").symlink_to("nowhere")
    for name in ("pipe", "link", "dangling"):
        os.link(root / name, root / f"{name}-too", follow_symlinks=False)
    odd = {"user.a=b": b"1", "user.100%3D": b"2"}
    for name, value in odd.items():
        os.setxattr(root / "file", name, value)
    times_ns = {"file": 1_700_000_000_123_456_789, "link": 1_700_000_000_000_000_001, "folder": -1_500_000_001}
    for name, time_ns in times_ns.items():
        os.utime(root / name, ns=(time_ns, time_ns), follow_symlinks=False)
    before = outside.stat()

    found = unpack_archive(pack_archive(root, "zstd"), tmp_path)

    assert {name: (found / name).lstat().st_mtime_ns for name in times_ns} == times_ns
    assert attributes(str(found / "file")) == odd
    for name in ("pipe", "link", "dangling"):
        assert os.path.samestat((found / name).lstat(), (found / f"{name}-too").lstat())
    assert outside.stat() == before


def make_sparse(root: Path) -> Path:
    path = root / ("long name " * 12 + "ü")
    root.mkdir()
    with path.open("wb") as file:
        for at in (1 << 20, 9 << 30):
            file.seek(at)
            file.write(b"data")
        file.truncate(1 << 40)
    os.link(path, root / "second")
    (root / "third").write_text("after it")
    return path


def check_sparse(root: Path, path: Path) -> None:
    with (root / path.name).open("rb") as file:
        assert [os.pread(file.fileno(), 6, at - 1) for at in (1 << 20, 9 << 30)] == [b"\0data\0"] * 2
    assert ((root / "second").stat().st_size, (root / "second").stat().st_nlink) == (1 << 40, 2)
    assert (root / "third").read_text() == "after it"
    assert contents(root).size_bytes < 1 << 20


def test_holes_are_neither_read_nor_counted(tmp_path: Path) -> None:
    """Reading the terabyte would outlast the test."""
    path = make_sparse(tmp_path / "tree")
    check_sparse(unpack_archive(pack_archive(path.parent, "zstd"), tmp_path), path)


@pytest.mark.needs("tar")
def test_gnu_tar_reads_holes(tmp_path: Path) -> None:
    path = make_sparse(tmp_path / "tree")
    subprocess.run(["tar", "-xz", "-C", tmp_path], input=pack_archive(path.parent, "gzip"), check=True)
    check_sparse(tmp_path, path)


def test_a_file_that_shrinks_is_reported_and_the_others_are_saved(tmp_path: Path) -> None:
    root, pieces = tmp_path / "tree", list[bytes]()
    root.mkdir()
    (root / "app.log").write_bytes(random.Random(2).randbytes(3_000_001))
    (root / "rows").write_text("whole")

    def write(piece: bytes) -> None:
        os.truncate(root / "app.log", 0)
        pieces.append(piece)

    warning = write_archive(root, write, "zstd")
    assert warning.startswith("'app.log' shrank")
    assert verify_archive_checksum(io.BytesIO(b"".join(pieces))) == warning
    found = unpack_archive(b"".join(pieces), tmp_path)
    assert ((found / "rows").read_text(), (found / "app.log").stat().st_size) == ("whole", 3_000_001)


def test_a_disk_error_names_the_file(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> bytes:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "pread", fail)
    with pytest.raises(OSError, match=r"Input/output error: 'a/b/name with"):
        pack_archive(tree, "zstd")


@pytest.mark.slow
def test_a_tree_that_changes_all_the_time_is_packed(tmp_path: Path) -> None:
    root, done = tmp_path / "tree", threading.Event()
    root.mkdir()

    def churn() -> None:
        rng = random.Random(3)
        while not done.is_set():
            path = root / rng.choice("abc") / rng.choice(["", "d", "e"])
            change = rng.choice(
                [Path.mkdir, Path.unlink, shutil.rmtree, os.mkfifo, lambda at: at.symlink_to("x")]
                + [lambda at: at.is_fifo() or at.write_bytes(bytes(rng.randrange(9000)))] * 2
            )
            with suppress(OSError):
                if not (change is shutil.rmtree and not path.is_dir()):
                    change(path)

    thread = threading.Thread(target=churn)
    thread.start()
    try:
        archives = [pack_archive(root, "zstd") for _ in range(300)]
    finally:
        done.set()
        thread.join()
    for archive in archives:
        verify_archive_checksum(io.BytesIO(archive))
    assert len(set(archives)) > 10


@pytest.mark.slow
def test_restore_memory_does_not_grow_with_the_file_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("runtime.volumes.archives.tar_reader._READ_BYTES", 4096)

    def measure(count: int) -> int:
        data, root = (
            make_malicious_archive(*((f"file-{n}", tarfile.REGTYPE, "") for n in range(count))),
            tmp_path / str(count),
        )
        root.mkdir()
        tracemalloc.start()
        try:
            assert read_archive(root, io.BytesIO(data)).files == count
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    # Python's free lists grow with the first few thousand files. A member that is kept takes over 1,000 bytes.
    assert (measure(900) - measure(150)) / 750 < 100


@pytest.mark.parametrize("link", [("a", tarfile.LNKTYPE, "missing"), ("a" * 300, tarfile.SYMTYPE, "b")])
def test_a_link_that_cannot_be_created_fails_the_restore(tmp_path: Path, link: Any) -> None:
    """tarfile would look for the link's target in the rest of the stream, and so skip the later files."""
    with pytest.raises((ArchiveError, OSError), match=r"hard link is missing|name too long"):
        unpack_archive(make_malicious_archive(link, ("b", tarfile.REGTYPE, "")), tmp_path)


def test_a_file_that_is_declared_a_directory_is_not_trusted_as_one(tmp_path: Path) -> None:
    """Unlike a directory, it can still be replaced by a link. Newer versions of tarfile raise FileExistsError."""
    members = ("a", tarfile.REGTYPE, ""), ("a", tarfile.DIRTYPE, ""), ("a", tarfile.SYMTYPE, str(tmp_path))
    with pytest.raises((ArchiveError, FileExistsError)):
        unpack_archive(make_malicious_archive(*members, ("a/outside", tarfile.REGTYPE, "")), tmp_path)
    assert not (tmp_path / "outside").exists()


def test_directories_get_their_metadata_from_the_spool_file(tree: Path, tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr("runtime.volumes.archives.tar_reader._SPOOLED_BYTES", 1)
    (tree / "a/\udcff\n").mkdir(0o500)
    for folder in (tree, tree / "a"):
        os.utime(folder, (5, 5))
    assert describe_files(unpack_archive(pack_archive(tree, "zstd"), tmp_path)) == describe_files(tree)

"""Tests multi-pass directory copies: the copy equals its source after a pass without concurrent changes."""

import mmap
import os
import shutil
import stat
import struct
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from runtime.volumes.archives.xattrs import attributes
from runtime.volumes.copying import tree_copy
from runtime.volumes.copying.tree_copy import TreeCopy

BLOCK = 128 << 10
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 7, 1234, 4, 5, -1, 16, 7, -1, 32, 5, -1)


def read_tree(root):
    """All that archives keep, by path. Hard links show as the first name of their file."""
    found, first = {}, {}
    walked = [Path(folder, name) for folder, inner, files in os.walk(root) for name in inner + files]
    for path in sorted([root, *walked]):
        status, name = path.lstat(), str(path.relative_to(root))
        if not stat.S_ISSOCK(status.st_mode):
            data = path.read_bytes() if stat.S_ISREG(status.st_mode) else path.is_symlink() and os.readlink(path)
            about = status.st_mode, status.st_uid, status.st_gid, status.st_mtime_ns, attributes(str(path))
            found[name] = first.setdefault(status.st_ino, name), *about, hash(data)
    return found


class Program:
    """Changes a tree as a container could. Its links lead to `outside`, whose files must never be read or written."""

    def __init__(self, root, outside, stack):
        self.root, self.outside, self.stack = root, outside, stack
        self.maps, self.writes = [], 0

    def run(self, edits):
        for verb, one, other, number in edits:
            paths = sorted(Path(top, name) for top, inner, files in os.walk(self.root) for name in inner + files)
            folders = [self.root, *(path for path in paths if path.is_dir() and not path.is_symlink())]
            new = folders[other % len(folders)] / "abc"[number % 3]
            old = paths[one % len(paths)] if paths else new
            self.writes += 1
            with suppress(OSError, ValueError):
                getattr(self, verb)(old, new, number)

    def open(self, path, flags=0):
        return open(os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | flags), "r+b", buffering=0)

    def create(self, old, new, number):
        with self.open(new, os.O_CREAT | os.O_TRUNC) as file:
            file.write(b"%8d" % self.writes)

    def overwrite(self, old, new, number):
        """Keeps the mtime, and often the size."""
        before = old.lstat()
        with self.open(old) as file:
            file.seek((0, 0, BLOCK - 4, 3 * BLOCK)[number % 4])
            file.write(b"%8d" % self.writes)
        os.utime(old, ns=(before.st_atime_ns, before.st_mtime_ns))

    def truncate(self, old, new, number):
        with self.open(old) as file:
            size = os.fstat(file.fileno()).st_size
            file.truncate(number)
            if number % 2:
                file.truncate(size)

    def map(self, old, new, number):
        with self.open(old) as file:
            self.maps.append(self.stack.enter_context(mmap.mmap(file.fileno(), 0)))
        self.poke(old, new, -1)

    def poke(self, old, new, number):
        # A page beyond the end of the file would kill the test.
        if self.maps and (mapped := self.maps[number % len(self.maps)]).size():
            mapped[0] = self.writes % 256

    def mkdir(self, old, new, number):
        new.mkdir()

    def link(self, old, new, number):
        os.link(old, new, follow_symlinks=False)

    def rename(self, old, new, number):
        old.rename(new)

    def remove(self, old, new, number):
        shutil.rmtree(old) if stat.S_ISDIR(old.lstat().st_mode) else old.unlink()

    def replace(self, old, new, number):
        self.remove(old, new, number)
        if number % 5 < 2:
            old.symlink_to(self.outside / ("", "a")[number % 5])
        elif number % 5 == 2:
            old.mkdir()
        else:
            os.mknod(old, (stat.S_IFIFO, stat.S_IFSOCK)[number % 5 - 3] | 0o600)

    def unshare(self, old, new, number):
        """Give one name of a file an inode of its own, with the same contents and times."""
        if stat.S_ISREG(old.lstat().st_mode):
            shutil.copy2(old, self.root / "copy").rename(old)

    def describe(self, old, new, number):
        path = self.root if number == 9 else old
        if number % 2:
            os.chown(path, number, number, follow_symlinks=False)
        if not path.is_symlink():
            path.chmod((0o700, 0o4755, 0o3777)[number % 3])

    def label(self, old, new, number):
        name, value = ("system.posix_acl_default", ACL) if number % 3 == 0 else ("user.x", b"%d" % self.writes)
        if name in os.listxattr(old, follow_symlinks=False) and number % 2:
            os.removexattr(old, name, follow_symlinks=False)
        else:
            os.setxattr(old, name, value, follow_symlinks=False)


VERBS = [name for name in vars(Program) if not name.startswith("_") and name not in ("run", "open")]
EDITS = st.lists(st.tuples(st.sampled_from(VERBS), *[st.integers(0, 9)] * 3), max_size=8)
PASSES = st.lists(st.tuples(EDITS, st.integers(0, 12), EDITS, st.booleans()), min_size=1, max_size=4)
START = [("mkdir", 0, 0, 0), ("create", 0, 1, 0), ("create", 0, 0, 1), ("link", 1, 0, 2), ("map", 2, 0, 0)]


class Interrupted(Exception):
    pass


def await_tick(folder):
    """Wait until the file system's clock has advanced, which QUIET_S stands for."""
    clock = folder / "clock"
    clock.touch()
    before = clock.stat().st_ctime_ns
    while clock.stat().st_ctime_ns == before:
        clock.touch()


def check_passes(folder, passes, last):
    """Each pass has edits before it, and at one of its steps further edits and perhaps an interruption."""
    source, target, outside = folder / "source", folder / "target", folder / "outside"
    for each in (source, target, outside):
        each.mkdir()
    (outside / "a").write_text("secret")
    untouched, steps = read_tree(outside), []

    def checkpoint():
        if steps and (step := steps.pop()):
            program.run(step[0])
            await_tick(folder)
            if step[1]:
                raise Interrupted

    with ExitStack() as stack:
        program = Program(source, outside, stack)
        program.run(START)
        copy = TreeCopy(source, target, checkpoint=checkpoint, quiet_s=0.0)
        for before, at, during, is_interrupted in passes:
            program.run(before)
            await_tick(folder)
            steps[:] = [(during, is_interrupted), *[None] * at]
            with suppress(Interrupted):
                copy.run_copy_pass()
            assert hash(b"secret") not in [each[-1] for each in read_tree(target).values()]
        steps.clear()
        program.run(last)
        assert copy.run_copy_pass()
        assert read_tree(target) == read_tree(source)
    assert read_tree(outside) == untouched


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(PASSES, EDITS)
def test_the_last_pass_misses_no_change(passes, last):
    with tempfile.TemporaryDirectory() as folder:
        check_passes(Path(folder), passes, last)


@pytest.mark.soak
@settings(max_examples=1500, deadline=None)
@given(PASSES, EDITS)
def test_the_last_pass_misses_no_change_in_many_trees(passes, last):
    with tempfile.TemporaryDirectory() as folder:
        check_passes(Path(folder), passes, last)


@pytest.fixture
def source_and_target(tmp_path):
    for name in ("source", "target"):
        (tmp_path / name).mkdir()
    (tmp_path / "source/file").write_bytes(b"old!")
    return tmp_path / "source", tmp_path / "target"


@pytest.mark.parametrize("parent", [None, "/dev/shm"])
def test_a_write_to_a_dirty_mapped_page_is_copied(parent):
    """Such a write changes no time of the file. On tmpfs, no write to a page that is mapped already does."""
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        check_passes(Path(folder), [([], 0, [], False)], [("poke", 0, 0, 0)])


def test_only_unchanged_files_are_skipped_in_later_passes(source_and_target, monkeypatch):
    source, target = source_and_target
    descriptor = os.open(source, os.O_RDONLY)
    magic = tree_copy._read_filesystem_magic(descriptor)
    os.close(descriptor)
    if magic not in tree_copy._RELIABLE_CTIME_FILESYSTEMS:
        pytest.skip("the temporary directory is not on ext4, XFS or btrfs")
    for quiet_s, expected in ((0.0, b"mark"), (3600.0, b"old!")):
        copy = TreeCopy(source, target, quiet_s=quiet_s)
        copy.run_copy_pass()
        (target / "file").write_bytes(b"mark")
        copy.run_copy_pass()
        assert (target / "file").read_bytes() == expected


def test_a_pass_reports_a_file_that_changed_during_the_copy(source_and_target):
    source, target = source_and_target

    def append():
        with (source / "file").open("ab") as file:
            file.write(b"more")

    assert not TreeCopy(source, target, checkpoint=append).run_copy_pass()


def test_a_directory_that_becomes_a_link_is_not_entered(source_and_target, tmp_path):
    """The link takes the place of a directory that the pass has listed, and whose inner one it has yet to read."""
    source, target = source_and_target
    for top in (source / "outer", tmp_path / "outside"):
        (top / "inner").mkdir(parents=True)
    (tmp_path / "outside/inner/secret").touch()

    def swap():
        if (target / "outer").exists() and not (source / "outer").is_symlink():
            (source / "outer").rename(tmp_path / "moved")
            (source / "outer").symlink_to(tmp_path / "outside")

    (source / "file").unlink()
    assert not TreeCopy(source, target, checkpoint=swap).run_copy_pass()
    assert list(target.rglob("secret")) == []


def test_only_the_selected_paths_are_copied(tmp_path):
    source, target = tmp_path / "source", tmp_path / "target"
    for name in ("a/b/c/file", "a/bb", "a.db", "a.db2", "other/a.db"):
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_text("four")
    target.mkdir()
    copy = TreeCopy(source, target, parts=["a/b", "a.db"])
    assert (copy.run_copy_pass(), copy.copied_bytes) == (True, 8)
    assert {str(each.relative_to(target)) for each in target.rglob("*")} == {"a", "a/b", "a/b/c", "a/b/c/file", "a.db"}

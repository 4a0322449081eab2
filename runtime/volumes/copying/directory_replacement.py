"""Replaces the contents of a volume's directory atomically.

The new directory is filled next to the old one, and the two are then swapped (renameat2(2), RENAME_EXCHANGE). A crash
therefore leaves the volume with either its old or its new contents, never a mixture.

A directory with its own quota cannot be swapped. Its contents are copied aside before it is overwritten, and
`undo_interrupted_overwrite` restores them after a crash.

The functions block, so call them in a worker thread.
"""

import ctypes
import errno
import fcntl
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from consensus import atomic_files
from runtime.trees import remove_tree
from runtime.volumes.copying.tree_copy import TreeCopy, apply_metadata
from runtime.volumes.pool import btrfs, quotas

_PREFIX = ".hivemind-new-"
_UNDO_DIRECTORY = ".hivemind-undo"
"""Directory with a complete copy of the old contents. While it exists, the volume may mix old and new files."""
_LEGACY_UNDO_PREFIX = ".hivemind-before-"
"""Prefix of undo copies made by earlier versions, which may be incomplete. They stay until the next replacement."""
_AT_FDCWD = -100
_RENAME_EXCHANGE = 2
_libc = ctypes.CDLL(None, use_errno=True)


def replace_contents[T](directory: Path, fill: Callable[[Path], T]) -> T:
    """Call `fill` with an empty directory, and then replace `directory` with it. Returns the result of `fill`.

    If `fill` raises, `directory` is unchanged. Raises OSError.
    """
    remove_left_over(directory)
    undo_interrupted_overwrite(directory)
    new = _create_sibling_of_same_kind(directory)
    try:
        # Third-party archives may have no entry for the root directory itself.
        apply_metadata(str(new), directory.stat(), {})
        result = fill(new)
        # Write the new contents to disk before they replace the old ones.
        os.sync()
        _swap_or_overwrite_directory(new, directory)
        atomic_files.sync_directory(directory.parent)
    finally:
        _remove(new)
    return result


def is_interrupted(directory: Path) -> bool:
    """Return whether `directory` may mix old and new contents. Fast enough to call from the event loop."""
    return os.path.exists(directory.parent / _UNDO_DIRECTORY)


def undo_interrupted_overwrite(directory: Path) -> None:
    """Restore the old contents if a daemon was killed while overwriting them. Raises OSError.

    Call it before anything reads or mounts `directory`.
    """
    if is_interrupted(directory):
        with _lock_parent_directory(directory):
            if is_interrupted(directory):
                _restore_old_contents(directory)


def remove_left_over(directory: Path) -> None:
    """Delete temporary directories that a killed daemon left next to a volume's directory.

    They may be as large as the volume. Raises OSError.
    """
    for left_over in directory.parent.glob(f"{_PREFIX}*"):
        _remove(left_over)


@contextmanager
def open_sibling_staging_dir(directory: Path) -> Iterator[Path]:
    """Yield a new, empty directory on the disk of `directory`, and remove it afterwards. Raises OSError."""
    remove_left_over(directory)
    private = _create_sibling_temp_dir(directory)
    try:
        # Use a subdirectory, because unpacking an archive sets the owner and permissions of its target directory.
        (private / "files").mkdir()
        yield private / "files"
    finally:
        remove_tree(private)


def copy_contents(source: Path, target: Path) -> None:
    """Copy the contents of `source` into the empty directory `target`, preserving the same metadata as archives.

    Sockets, and files deleted during the copy, are skipped. Raises OSError.
    """
    TreeCopy(source, target, quiet_s=None).run_copy_pass()


def _swap_or_overwrite_directory(new: Path, directory: Path) -> None:
    try:
        _swap_atomically(new, directory)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        # A directory with its own quota cannot be exchanged with one outside it.
        _overwrite_with_rollback(new, directory)


def _overwrite_with_rollback(new: Path, directory: Path) -> None:
    """Overwrite `directory` with a copy of `new`. On failure, such as a full quota, restore the old contents."""
    before = _create_sibling_temp_dir(directory)
    try:
        copy_contents(directory, before)
        os.sync()
        with _lock_parent_directory(directory):
            before.rename(directory.parent / _UNDO_DIRECTORY)
            atomic_files.sync_directory(directory.parent)
            try:
                _overwrite(directory, new)
            except BaseException:
                _restore_old_contents(directory)
                raise
            _delete_undo_directory(directory)
    finally:
        remove_tree(before)
    for old in directory.parent.glob(f"{_LEGACY_UNDO_PREFIX}*"):
        remove_tree(old)


def _overwrite(directory: Path, source: Path) -> None:
    _clear_directory(directory)
    copy_contents(source, directory)
    os.sync()


def _restore_old_contents(directory: Path) -> None:
    _overwrite(directory, directory.parent / _UNDO_DIRECTORY)
    _delete_undo_directory(directory)


def _delete_undo_directory(directory: Path) -> None:
    """Delete the undo copy, renaming it first so that a partly deleted copy is never restored."""
    dropped = (directory.parent / _UNDO_DIRECTORY).rename(_make_sibling_temp_path(directory))
    atomic_files.sync_directory(directory.parent)
    remove_tree(dropped)


def _make_sibling_temp_path(directory: Path) -> Path:
    return directory.parent / f"{_PREFIX}{secrets.token_hex(4)}"


def _create_sibling_temp_dir(directory: Path) -> Path:
    new = _make_sibling_temp_path(directory)
    new.mkdir(mode=0o700)
    return new


def _create_sibling_of_same_kind(directory: Path) -> Path:
    """Create an empty sibling of `directory`. For a btrfs subvolume, create a subvolume with the same limit."""
    if not btrfs.is_subvolume(directory):
        return _create_sibling_temp_dir(directory)
    new = _make_sibling_temp_path(directory)
    btrfs.create_subvolume(new)
    _copy_quota_limit(directory, new)
    return new


def _copy_quota_limit(subvolume: Path, new: Path) -> None:
    if (usage := quotas.read_usage(subvolume)) is not None:
        quotas.set_limit(new, usage.limit_bytes)


def _remove(path: Path) -> None:
    if btrfs.is_subvolume(path):
        btrfs.delete_subvolume(path)
    else:
        remove_tree(path)


@contextmanager
def _lock_parent_directory(directory: Path) -> Iterator[None]:
    """Hold a lock that keeps other threads from undoing a replacement or an undo that is in progress."""
    descriptor = os.open(directory.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _clear_directory(directory: Path) -> None:
    for old in directory.iterdir():
        remove_tree(old)


def _swap_atomically(one: Path, other: Path) -> None:
    if _libc.renameat2(_AT_FDCWD, os.fsencode(one), _AT_FDCWD, os.fsencode(other), _RENAME_EXCHANGE) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(one))

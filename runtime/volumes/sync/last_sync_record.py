"""Stores the record of the last sync of a client's folder to a volume, alongside the volume's data.

The record is the base for the next sync's three-way comparison, and containers must not see it. A btrfs subvolume in
the storage pool keeps it in extended attributes, which only root can read, and which snapshots and copies preserve.
Other file systems limit attributes to a few KiB, so there the record is a file next to the directory.

The functions block, and raise OSError.
"""

import errno
import os
import secrets
import zlib
from pathlib import Path

from consensus import atomic_files
from runtime.volumes.archives.xattrs import HIVEMIND_XATTR_PREFIX
from runtime.volumes.pool import btrfs

_HEAD = f"{HIVEMIND_XATTR_PREFIX}base"
"""Attribute that holds the name and count of the record's parts. Written last, so a crash leaves one complete
record.
"""
_PART_BYTES = 3800
"""An attribute must fit into a btrfs node, which is at least 4 KiB."""
_MAX_PARTS = 900
"""A file's attribute names must fit into 64 KiB to be listed, and two records briefly coexist during a write."""


def get_sync_record_path(directory: Path) -> Path:
    """Return the path of the record file for a directory outside the storage pool."""
    return directory.parent / f".hivemind-base-{directory.name}"


def read_sync_record(directory: Path) -> bytes | None:
    """Return the record; None if there is none."""
    try:
        return get_sync_record_path(directory).read_bytes()
    except FileNotFoundError:
        if not _can_store_in_xattrs(directory):
            return None
    try:
        name, count = os.getxattr(directory, _HEAD).decode().split()
    except OSError as error:
        if error.errno != errno.ENODATA:
            raise
        return None
    return zlib.decompress(
        b"".join(os.getxattr(directory, f"{HIVEMIND_XATTR_PREFIX}{name}.{part}") for part in range(int(count)))
    )


def write_sync_record(directory: Path, base: bytes | None) -> None:
    """Replace the record durably, or remove it if `base` is None."""
    packed = b"" if base is None else zlib.compress(base)
    starts, name = range(0, len(packed), _PART_BYTES), secrets.token_hex(2)
    is_inside = base is not None and len(starts) <= _MAX_PARTS and _can_store_in_xattrs(directory)
    if base is not None and not is_inside:
        atomic_files.write(get_sync_record_path(directory), base)
    if _can_store_in_xattrs(directory):
        former = [key for key in os.listxattr(directory) if key.startswith(HIVEMIND_XATTR_PREFIX)]
        while any(key.startswith(f"{HIVEMIND_XATTR_PREFIX}{name}.") for key in former):
            name = secrets.token_hex(2)
        if is_inside:
            for part, start in enumerate(starts):
                os.setxattr(directory, f"{HIVEMIND_XATTR_PREFIX}{name}.{part}", packed[start : start + _PART_BYTES])
            os.setxattr(directory, _HEAD, f"{name} {len(starts)}".encode())
        for key in sorted(former, key=lambda key: key != _HEAD):
            if key != _HEAD or not is_inside:
                os.removexattr(directory, key)
        atomic_files.sync_directory(directory)
    if base is None or is_inside:
        get_sync_record_path(directory).unlink(missing_ok=True)


def copy_sync_record(directory: Path, target: Path) -> None:
    """Copy the sync record of `directory` to `target`, which must be an exact copy of it."""
    if (base := read_sync_record(directory)) is not None:
        write_sync_record(target, base)


def migrate_sync_record(directory: Path) -> None:
    """Move a record that an earlier version stored next to a subvolume into the subvolume's attributes."""
    if _can_store_in_xattrs(directory) and get_sync_record_path(directory).exists():
        copy_sync_record(directory, directory)


def _can_store_in_xattrs(directory: Path) -> bool:
    return os.geteuid() == 0 and btrfs.is_subvolume(directory)

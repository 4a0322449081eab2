"""The record of a folder's last sync, which goes with the volume's data. The functions block, and raise OSError.

Containers must not see it. A subvolume of the pool has it in extended attributes, which only root reads, and which
snapshots and copies take along. Other file systems limit those to a few KiB, so there it lies beside the directory.
"""

from __future__ import annotations

import errno
import os
import secrets
import zlib
from pathlib import Path

from consensus import durable
from runtime.volumes.attributes import OWN
from runtime.volumes.pool import btrfs

_HEAD = f"{OWN}base"
"""Has the name and the number of the parts. It is written last, so that a crash leaves one whole record."""
_PART_BYTES = 3800
"""An attribute must fit into a node of btrfs, which has 4 KiB at least."""
_MOST_PARTS = 900
"""The names of a file's attributes can be listed up to 64 KiB, and two records exist for a moment."""


def locate_base(directory: Path) -> Path:
    """Return the file that has the record of a directory outside the pool."""
    return directory.parent / f".hivemind-base-{directory.name}"


def read_base(directory: Path) -> bytes | None:
    """Return the record; None if there is none."""
    try:
        return locate_base(directory).read_bytes()
    except FileNotFoundError:
        if not _has_attributes(directory):
            return None
    try:
        name, count = os.getxattr(directory, _HEAD).decode().split()
    except OSError as error:
        if error.errno != errno.ENODATA:
            raise
        return None
    return zlib.decompress(b"".join(os.getxattr(directory, f"{OWN}{name}.{part}") for part in range(int(count))))


def write_base(directory: Path, base: bytes | None) -> None:
    """Replace the record durably, or with None remove it."""
    packed = b"" if base is None else zlib.compress(base)
    starts, name = range(0, len(packed), _PART_BYTES), secrets.token_hex(2)
    is_inside = base is not None and len(starts) <= _MOST_PARTS and _has_attributes(directory)
    if base is not None and not is_inside:
        durable.write(locate_base(directory), base)
    if _has_attributes(directory):
        former = [key for key in os.listxattr(directory) if key.startswith(OWN)]
        while any(key.startswith(f"{OWN}{name}.") for key in former):
            name = secrets.token_hex(2)
        if is_inside:
            for part, start in enumerate(starts):
                os.setxattr(directory, f"{OWN}{name}.{part}", packed[start : start + _PART_BYTES])
            os.setxattr(directory, _HEAD, f"{name} {len(starts)}".encode())
        for key in sorted(former, key=lambda key: key != _HEAD):
            if key != _HEAD or not is_inside:
                os.removexattr(directory, key)
        durable.sync_directory(directory)
    if base is None or is_inside:
        locate_base(directory).unlink(missing_ok=True)


def copy_base(directory: Path, target: Path) -> None:
    """Give `target`, an exact copy of `directory`, the record of the last sync."""
    if (base := read_base(directory)) is not None:
        write_base(target, base)


def migrate_base(directory: Path) -> None:
    """Move a record that an earlier version has left beside a subvolume into it."""
    if _has_attributes(directory) and locate_base(directory).exists():
        copy_base(directory, directory)


def _has_attributes(directory: Path) -> bool:
    return os.geteuid() == 0 and btrfs.is_subvolume(directory)

"""Enforces the size limits of subvolumes with btrfs quota groups.

A limit counts the extents that the subvolume refers to, so snapshots do not count against it. Simple quotas (Linux 6.7)
are cheaper, but unsuitable: they charge an extent to the subvolume that wrote it for as long as any snapshot has it,
and a volume that begins as a snapshot would count as empty.

All functions block and raise OSError. They need CAP_SYS_ADMIN.
"""

import errno
import struct
from collections.abc import Iterator
from pathlib import Path

from msgspec import Struct

from runtime.volumes.pool import btrfs
from runtime.volumes.pool.btrfs import READ, WRITE

_ROOT_TREE, _QUOTA_TREE = 1, 8
_ROOT_ITEM, _STATUS_ITEM, _INFO_ITEM, _LIMIT_ITEM = 132, 240, 242, 244
_ENABLE, _DISABLE = 1, 2
_MAX_REFERENCED = 1
_RESCANNING, _INCONSISTENT = 2, 4
_FIRST_SUBVOLUME, _LAST_SUBVOLUME = 256, (1 << 48) - 1
_ANY = (1 << 64) - 1
_SEARCH = struct.Struct("=7Q3I36x")
_HEADER = struct.Struct("=16xQ4xI")
_SEARCH_BYTES = 4096


class QuotaUsage(Struct, frozen=True):
    """The usage and limit of a subvolume. `used_bytes` is from the last transaction, up to 30 s ago."""

    used_bytes: int
    limit_bytes: int


def set_limit(subvolume: Path, limit_bytes: int | None) -> None:
    """Set a subvolume's size limit, or remove it if `limit_bytes` is None.

    The first limit enables quotas for the whole file system.
    """
    usage = read_usage(subvolume)
    if limit_bytes == (None if usage is None else usage.limit_bytes):
        return
    if _read_quota_status_flags(subvolume) is None:
        _enable_or_disable_quotas(subvolume, _ENABLE)
    btrfs.call(
        subvolume, READ, 43, struct.pack("=3Q24x", 0, _MAX_REFERENCED, _ANY if limit_bytes is None else limit_bytes)
    )


def read_usage(subvolume: Path) -> QuotaUsage | None:
    """Return the subvolume's usage and limit, or None if it has no limit."""
    number = btrfs.read_info(subvolume).id
    limit = _list_limits(subvolume, number, number).get(number)
    if limit is None:
        return None
    used = [
        struct.unpack_from("<8xQ", item)[0] for _, item in _search_quota_tree(subvolume, _INFO_ITEM, number, number)
    ]
    return QuotaUsage(sum(used), limit)


def maintain_quota_groups(root: Path, *, may_disable: bool) -> None:
    """Delete stale quota groups, and start a rescan if the quotas are inconsistent.

    If `may_disable` is true, quotas are disabled once no limit remains.
    """
    flags = _read_quota_status_flags(root)
    if flags is None:
        return
    groups = [number for number, _ in _search_quota_tree(root, _INFO_ITEM, _FIRST_SUBVOLUME, _LAST_SUBVOLUME)]
    # Before Linux 6.11, each deleted snapshot leaves its group behind, and a replicated volume creates 43,000 a day.
    stale = {number for number in groups if not any(_search_btrfs_tree(root, _ROOT_TREE, number, _ROOT_ITEM, 0, _ANY))}
    if may_disable and _list_limits(root, _FIRST_SUBVOLUME, _LAST_SUBVOLUME).keys() <= stale:
        _enable_or_disable_quotas(root, _DISABLE)
        return
    for number in stale:
        try:
            btrfs.call(root, WRITE, 42, struct.pack("=2Q", 0, number))
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EBUSY):  # The kernel has removed it, or is about to.
                raise
    # The kernel stops counting when the deletion of a large snapshot would take too long.
    if flags & _INCONSISTENT and not flags & _RESCANNING:
        try:
            btrfs.call(root, WRITE, 44, bytes(64))
        except OSError as error:
            if error.errno != errno.EINPROGRESS:
                raise


def _enable_or_disable_quotas(path: Path, command: int) -> None:
    btrfs.call(path, READ | WRITE, 40, struct.pack("=2Q", command, 0))


def _read_quota_status_flags(path: Path) -> int | None:
    """Return the file system's quota status flags, or None if quotas are disabled."""
    return next(
        (struct.unpack_from("<16xQ", item)[0] for _, item in _search_quota_tree(path, _STATUS_ITEM, 0, 0)), None
    )


def _list_limits(path: Path, first: int, last: int) -> dict[int, int]:
    """Return the limits in bytes, by subvolume ID, for the subvolumes that have one."""
    items = {
        number: struct.unpack_from("<2Q", item) for number, item in _search_quota_tree(path, _LIMIT_ITEM, first, last)
    }
    return {number: limit for number, (flags, limit) in items.items() if flags & _MAX_REFERENCED}


def _search_quota_tree(path: Path, kind: int, first: int, last: int) -> list[tuple[int, bytes]]:
    try:
        return list(_search_btrfs_tree(path, _QUOTA_TREE, 0, kind, first, last))
    except FileNotFoundError:
        if not path.exists():
            raise
        return []  # The tree exists only while quotas are on.


def _search_btrfs_tree(
    path: Path, tree: int, owner: int, kind: int, first: int, last: int
) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the data of the tree's items from the key (owner, kind, first) to (owner, kind, last)."""
    while first <= last:
        key = _SEARCH.pack(tree, owner, owner, first, last, 0, _ANY, kind, kind, _SEARCH_BYTES)
        answer = btrfs.call(path, READ | WRITE, 17, key.ljust(_SEARCH_BYTES, b"\0"))
        count, at = _SEARCH.unpack_from(answer)[-1], _SEARCH.size
        if not count:
            return
        for _ in range(count):
            offset, length = _HEADER.unpack_from(answer, at)
            at += _HEADER.size + length
            first = offset + 1
            yield offset, answer[at - length : at]

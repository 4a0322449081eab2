"""Decides how large the pool's file should be. Pure."""

from __future__ import annotations

from msgspec import Struct

_MIB = 1 << 20
_GIB = 1 << 30
SMALLEST_BYTES = 256 * _MIB
"""The size below which btrfs has hardly any room for data."""
_STEP_BYTES = 16 * _MIB


class Growth(Struct, frozen=True, kw_only=True):
    """The limits of the pool's file.

    Attributes:
        headroom_bytes: the least free space that the pool keeps. It must last until the next look, a second later.
        reserve_bytes: the space that the pool leaves on its disk, for the cluster's log, images and the system.
        max_bytes: the largest size; None if only the disk limits it.
    """

    headroom_bytes: int = _GIB
    reserve_bytes: int = 2 * _GIB
    max_bytes: int | None = None

    def choose_size(self, *, size_bytes: int, free_bytes: int, disk_free_bytes: int, extra_bytes: int = 0) -> int:
        """Return the file's next size, which is never below `size_bytes`.

        Args:
            size_bytes: the present size; 0 if there is no file yet.
            free_bytes: the free space in the pool.
            disk_free_bytes: the free space on the disk that has the file.
            extra_bytes: what is about to be written.
        """
        # btrfs takes space in chunks of up to a tenth of its size, and needs one for data and one for metadata.
        headroom = max(self.headroom_bytes, min(size_bytes // 5, 4 * self.headroom_bytes))
        lacking = headroom + extra_bytes - free_bytes
        if lacking <= 0:
            return size_bytes
        wanted = size_bytes + lacking + headroom // 2 + _STEP_BYTES
        allowed = size_bytes + disk_free_bytes - self.reserve_bytes
        if self.max_bytes is not None:
            allowed = min(allowed, self.max_bytes)
        return max(size_bytes, min(max(wanted, SMALLEST_BYTES), allowed) // _STEP_BYTES * _STEP_BYTES)

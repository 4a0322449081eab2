"""Decides how large the image file that holds the btrfs storage pool should be. Does no I/O."""

from msgspec import Struct
from msgspec.structs import replace

from runtime.node.disks import MIN_FREE_BYTES, MIN_FREE_SHARE, RECOVERY_FACTOR, DiskSpace

_MIB = 1 << 20
_GIB = 1 << 30
MIN_POOL_BYTES = 256 * _MIB
"""Minimum pool size. Below this, btrfs has hardly any space for data."""
_STEP_BYTES = 16 * _MIB


class GrowthPolicy(Struct, frozen=True, kw_only=True):
    """The growth policy of the pool's image file.

    Attributes:
        headroom_bytes: the minimum free space to keep in the pool. It must last until the next check, a second later.
        reserve_bytes: the minimum space to leave on the disk for the Raft log, images and the system. More is left if
            the disk would otherwise count as full.
        max_bytes: the maximum size; None if only the disk limits it.
    """

    headroom_bytes: int = _GIB
    reserve_bytes: int = _GIB
    max_bytes: int | None = None

    def find_max_size(self, size_bytes: int, disk: DiskSpace) -> int:
        """Return the size up to which a file of `size_bytes` may grow on `disk`."""
        reserve = max(self.reserve_bytes, int(RECOVERY_FACTOR * min(MIN_FREE_SHARE * disk.total, MIN_FREE_BYTES)))
        largest = size_bytes + disk.free - reserve
        if self.max_bytes is not None:
            largest = min(largest, self.max_bytes)
        return max(size_bytes, _round_down_to_growth_step(largest))

    def is_limited_by_max_size(self, size_bytes: int, disk: DiskSpace) -> bool:
        """Return whether `max_bytes`, rather than `disk`, limits the growth of a file of `size_bytes`."""
        return self.find_max_size(size_bytes, disk) < replace(self, max_bytes=None).find_max_size(size_bytes, disk)

    def choose_size(self, size_bytes: int, disk: DiskSpace, *, free_bytes: int, extra_bytes: int = 0) -> int:
        """Return the file's next size, which is never below `size_bytes`.

        Args:
            size_bytes: the current size; 0 if the file does not exist yet.
            disk: the disk that holds the file.
            free_bytes: the free space in the pool.
            extra_bytes: the amount of data that is about to be written.
        """
        # btrfs takes space in chunks of up to a tenth of its size, and needs one for data and one for metadata.
        headroom = max(self.headroom_bytes, min(size_bytes // 5, 4 * self.headroom_bytes))
        lacking = headroom + extra_bytes - free_bytes
        if lacking <= 0:
            return size_bytes
        wanted = _round_down_to_growth_step(size_bytes + lacking + headroom // 2) + _STEP_BYTES
        return min(max(wanted, MIN_POOL_BYTES), self.find_max_size(size_bytes, disk))


def _round_down_to_growth_step(size_bytes: int) -> int:
    return size_bytes // _STEP_BYTES * _STEP_BYTES

"""Detects that a file is unchanged since a snapshot without reading it, using the FIEMAP ioctl.

Source: ``linux/fiemap.h``.
"""

import fcntl
import struct

_FIEMAP, _SYNC = 0xC020660B, 1
_HEADER, _EXTENT = struct.Struct("=QQIII4x"), struct.Struct("=QQQ16xI12x")
_EXTENTS_PER_CALL = 17
"""Extents per ioctl call. With more than 1024 bytes of arguments, `fcntl.ioctl` would hold the GIL."""
_LAST, _UNWRITTEN, _SHARED = 0x1, 0x800, 0x2000


def share_all_blocks(one: int, other: int) -> bool:
    """Return whether two open files on the same file system share all their disk blocks.

    Returns False if that cannot be determined. The call blocks.
    """
    start = 0
    while True:
        try:
            extents, others = _map_extents(one, start), _map_extents(other, start)
        except OSError:
            return False
        # With other flags, as for inline and compressed data, an address does not identify the contents.
        if extents != others or any(flags & ~(_LAST | _UNWRITTEN) != _SHARED for *_, flags in extents):
            return False
        if not extents or extents[-1][3] & _LAST:
            return True
        start = extents[-1][0] + extents[-1][2]


def _map_extents(descriptor: int, start: int) -> list[tuple[int, ...]]:
    """Return the offset, disk address, length and flags of the extents from offset `start` on."""
    buffer = bytearray(
        _HEADER.pack(start, 2**63 - 1 - start, _SYNC, 0, _EXTENTS_PER_CALL) + bytes(_EXTENTS_PER_CALL * _EXTENT.size)
    )
    fcntl.ioctl(descriptor, _FIEMAP, buffer)
    count = _HEADER.unpack_from(buffer)[3]
    return list(_EXTENT.iter_unpack(buffer[_HEADER.size : _HEADER.size + count * _EXTENT.size]))

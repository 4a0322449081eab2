"""Takes a loop device from under its file system, as a power cut does to a disk.

The hosts share this machine's kernel, which would otherwise write their caches out when they end.
"""

import fcntl
import os
import struct
from contextlib import suppress
from pathlib import Path

_SET_STATUS, _GET_STATUS = 0x4C04, 0x4C05
_STATUS_BYTES, _SIZE_LIMIT_AT = 232, 32
"""Of ``loop_info64``."""
_DEVICES = Path("/sys/block")


def find_loop_devices(pid: int, below: Path) -> list[str]:
    """Return the names of the loop devices that the process `pid` has mounted below a directory."""
    mounts = (line.split()[:2] for line in Path(f"/proc/{pid}/mounts").read_text().splitlines())
    own = (source for source, target in mounts if source.startswith("/dev/loop") and Path(target).is_relative_to(below))
    return sorted({Path(source).name for source in own})


def unplug(device: str) -> str:
    """Make all further reads and writes fail, by shrinking the device to one block. Return the path of its file."""
    file = (_DEVICES / device / "loop/backing_file").read_text()
    descriptor = os.open(f"/dev/{device}", os.O_RDWR)
    try:
        status = bytearray(_STATUS_BYTES)
        fcntl.ioctl(descriptor, _GET_STATUS, status)
        struct.pack_into("=Q", status, _SIZE_LIMIT_AT, 4096)
        fcntl.ioctl(descriptor, _SET_STATUS, status)
    finally:
        os.close(descriptor)
    return file


def is_attached(file: str) -> bool:
    """Whether a loop device has the file that `unplug` has named."""
    for entry in _DEVICES.glob("loop*/loop/backing_file"):
        with suppress(OSError):  # The device was released meanwhile.
            if entry.read_text() == file:
                return True
    return False

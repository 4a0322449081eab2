"""Attaches a file to a loop device, ensuring that it is never attached to two.

Mounting one file through two devices would destroy it. The file is locked with `flock` before it is attached, and the
loop device keeps that lock. Any other process, in any mount namespace, can therefore detect that the file is attached.
All functions block and raise OSError.
"""

import errno
import fcntl
import itertools
import os
import stat
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

CONTROL = Path("/dev/loop-control")
_DEVICES = Path("/sys/block")
_FIRST_NUMBER = 4483
"""The first loop device number to use. It is far above the numbers that other programs use, because discards stay
disabled on a device after use.
"""
_SET_FD, _CLR_FD, _SET_STATUS, _GET_STATUS = 0x4C00, 0x4C01, 0x4C04, 0x4C05
_SET_CAPACITY, _SET_DIRECT_IO, _SET_BLOCK_SIZE, _ADD = 0x4C07, 0x4C08, 0x4C09, 0x4C80
_AUTOCLEAR = 4
_STATUS = struct.Struct("=QQ24x12xI64s112x")
"""The layout of ``loop_info64``: the file's device and inode, the flags, and the file's name."""
_DETACH_S = 30.0


@contextmanager
def attach(file: Path) -> Iterator[Path]:
    """Yield the file's loop device, attaching a new one if necessary.

    The device is released when the context has ended and its last mount is gone.
    """
    deadline_s = time.monotonic() + _DETACH_S
    with ExitStack() as stack:
        backing = _open_in_exit_stack(stack, file, os.O_RDWR)
        while (device := _find_and_hold_device(stack, file)) is None:
            try:
                fcntl.flock(backing, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                # Another process is attaching the file, or the kernel is still releasing it.
                if time.monotonic() > deadline_s:
                    raise OSError(errno.EBUSY, "in use by a loop device that is not visible here", str(file)) from None
                time.sleep(0.05)
            else:
                device = _attach_new_loop_device(stack, file, backing)
                break
        _forbid_discards(device)
        yield device


def find_device(file: Path) -> Path | None:
    """Return the loop device of `file`; None if it has none."""
    with ExitStack() as stack:
        return _find_and_hold_device(stack, file)


def refresh_capacity(file: Path) -> None:
    """Make the file's loop device pick up the file's new size."""
    with ExitStack() as stack:
        device = _find_and_hold_device(stack, file)
        if device is None:
            raise OSError(errno.ENXIO, "not attached to a loop device", str(file))
        fcntl.ioctl(_open_in_exit_stack(stack, device, os.O_RDONLY), _SET_CAPACITY)


def _find_and_hold_device(stack: ExitStack, file: Path) -> Path | None:
    """Find the file's loop device, if any, and keep it attached until `stack` is closed.

    The file is matched by inode, since paths differ between mount namespaces.
    """
    wanted = file.stat()
    for attached in _DEVICES.glob("loop*/loop"):
        with ExitStack() as held:
            try:
                if os.fsencode(file.name) not in (attached / "backing_file").read_bytes():
                    continue
                device = _ensure_device_node(attached.parent.name)
                descriptor = _open_in_exit_stack(held, device, os.O_RDONLY)
                status = fcntl.ioctl(descriptor, _GET_STATUS, bytes(_STATUS.size))
            except OSError as error:
                if error.errno in (errno.ENXIO, errno.ENOENT, errno.ENODEV):  # It was released meanwhile.
                    continue
                raise
            if _STATUS.unpack(status)[:2] == (wanted.st_dev, wanted.st_ino):
                stack.push(held.pop_all())
                return device
    return None


def _attach_new_loop_device(stack: ExitStack, file: Path, backing: int) -> Path:
    control = _open_in_exit_stack(stack, CONTROL, os.O_RDWR)
    for number in itertools.count(_FIRST_NUMBER):
        with suppress(FileExistsError):
            fcntl.ioctl(control, _ADD, number)
        with ExitStack() as held:
            device = _ensure_device_node(f"loop{number}")
            try:
                descriptor = _open_in_exit_stack(held, device, os.O_RDWR)
                fcntl.ioctl(descriptor, _SET_FD, backing)
            except OSError as error:
                if error.errno in (errno.EBUSY, errno.ENXIO) and number < _FIRST_NUMBER + 1000:
                    continue
                raise
            stack.push(held.pop_all())
            break
    try:
        fcntl.ioctl(descriptor, _SET_STATUS, _STATUS.pack(0, 0, _AUTOCLEAR, os.fsencode(file)[-63:]))
    except OSError:
        fcntl.ioctl(descriptor, _CLR_FD)
        raise
    try:
        # Otherwise each page is cached twice. Direct I/O needs blocks as large as the disk's.
        fcntl.ioctl(descriptor, _SET_BLOCK_SIZE, 4096)
        fcntl.ioctl(descriptor, _SET_DIRECT_IO, 1)
    except OSError as error:
        if error.errno != errno.EINVAL:  # The underlying file system has no direct I/O, which only costs memory.
            raise
    return device


def _forbid_discards(device: Path) -> None:
    """Disable discards, so that fstrim cannot punch holes into the file. Writes to holes fail on a full disk."""
    try:
        with (_DEVICES / device.name / "queue/discard_max_bytes").open("a") as limit:
            limit.write("0")
    except OSError as error:
        # Containers may have a read-only /sys. The pool's periodic maintenance then refills any holes in the file.
        if error.errno not in (errno.EROFS, errno.EACCES, errno.EINVAL):
            raise


def _ensure_device_node(name: str) -> Path:
    """Return the device node's path, creating the node if needed.

    A container's /dev has only the devices that existed when it started.
    """
    node = CONTROL.with_name(name)
    if not node.exists():
        major, minor = (_DEVICES / name / "dev").read_text().split(":")
        with suppress(FileExistsError):
            os.mknod(node, stat.S_IFBLK | 0o600, os.makedev(int(major), int(minor)))
    return node


def _open_in_exit_stack(stack: ExitStack, path: Path, flags: int) -> int:
    descriptor = os.open(path, flags)
    stack.callback(os.close, descriptor)
    return descriptor

"""Identifies this machine, and its files independently of their paths. Works on Linux, macOS and Windows."""

import hashlib
import os
import platform
import struct
import sys
from contextlib import suppress
from pathlib import Path
lazy import ctypes

_AT_FDCWD = -100
_STATX_BTIME = 0x800
_STATX_SIZE, _STATX_BTIME_OFFSET = 256, 80


def read_machine_id() -> str:
    """Return a stable identifier of this machine.

    The host name is included because machines that were cloned from one image often share ``/etc/machine-id``. The
    result is a hash, because systemd asks applications not to reveal that file's contents.
    """
    installed = b""
    with suppress(OSError):
        installed = Path("/etc/machine-id").read_bytes().strip()
    return hashlib.blake2b(installed + b"/" + platform.node().encode(), digest_size=12, person=b"hivemind").hexdigest()


def read_file_identity(path: Path) -> str:
    """Return a file's inode and birth time, which survive a move within its file system.

    Returns "" if the file cannot be inspected or has no birth time. An inode alone proves nothing, since it is reused.
    """
    try:
        status = path.stat()
    except OSError:
        return ""
    if sys.platform == "linux":
        born_ns = _read_linux_birth_time_ns(path)
    elif sys.platform == "win32":
        born_ns = status.st_ctime_ns
    else:
        born_ns = int(getattr(status, "st_birthtime", 0) * 1e9)
    return f"{status.st_ino:x}-{born_ns:x}" if born_ns > 0 else ""


def _read_linux_birth_time_ns(path: Path) -> int:
    """Return the birth time that statx(2) reports, or 0. Python's `os.stat` omits it on Linux."""
    statx, result = getattr(ctypes.CDLL(None), "statx", None), ctypes.create_string_buffer(_STATX_SIZE)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, result) != 0:
        return 0
    (mask,) = struct.unpack_from("I", result)
    seconds, nanoseconds = struct.unpack_from("qI", result, _STATX_BTIME_OFFSET)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0

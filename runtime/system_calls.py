"""Wrappers for Linux system calls that the `os` module lacks in some Python builds.

conda and uv build Python against an old C library, and so omit newer calls, regardless of what the running machine
supports.
"""

import ctypes
import os
from functools import cache

_SYS_PIDFD_OPEN = 434
"""The system call number is the same on all architectures except Alpha and MIPS. glibc has a wrapper only since
2.36.
"""
_MFD_CLOEXEC = 1


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits, by pidfd_open(2). The caller closes it.

    Raises:
        ProcessLookupError: there is no such process.
    """
    return _raise_on_errno(load_libc().syscall(ctypes.c_long(_SYS_PIDFD_OPEN), ctypes.c_long(pid), ctypes.c_long(0)))


def create_memory_file(name: str) -> int:
    """Return the descriptor of a new, empty file in memory, by memfd_create(2). The caller closes it."""
    return _raise_on_errno(load_libc().memfd_create(os.fsencode(name), _MFD_CLOEXEC))


@cache
def load_libc() -> ctypes.CDLL:
    """Return the C library, loading it only once because each load leaves a reference cycle.

    It is not loaded at import time, because the CLI also imports this module on Windows.
    """
    return ctypes.CDLL(None, use_errno=True)


def _raise_on_errno(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result

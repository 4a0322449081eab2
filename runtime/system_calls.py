"""Calls of Linux that `os` lacks in some builds of Python.

conda and uv build Python against an old C library, and so leave out what is newer than that library, whatever the
machine that runs it has.
"""

from __future__ import annotations

import ctypes
import os
from functools import cache

_SYS_PIDFD_OPEN = 434
"""The same on all processors but Alpha and MIPS. glibc has a function for it only since 2.36."""
_MFD_CLOEXEC = 1


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits, by pidfd_open(2). The caller closes it.

    Raises:
        ProcessLookupError: there is no such process.
    """
    return _check(load_libc().syscall(ctypes.c_long(_SYS_PIDFD_OPEN), ctypes.c_long(pid), ctypes.c_long(0)))


def create_memory_file(name: str) -> int:
    """Return the descriptor of a new, empty file in memory, by memfd_create(2). The caller closes it."""
    return _check(load_libc().memfd_create(os.fsencode(name), _MFD_CLOEXEC))


@cache
def load_libc() -> ctypes.CDLL:
    """Return the C library. It is loaded once, because each load leaves a reference cycle.

    Not at the import: the command line imports this module on Windows, too.
    """
    return ctypes.CDLL(None, use_errno=True)


def _check(result: int) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result

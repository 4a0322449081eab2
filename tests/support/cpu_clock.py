"""Measures the CPU time of whole process trees, with the kernel's task clock: see perf_event_open(2).

`getrusage` counts only children that were waited for. It misses daemons that outlive their parent, and the hosts of a
lab, which die with their PID namespace. Every new thread and process inherits a task clock, and the kernel keeps the
sum after they have ended.

This uses only the standard library, because `.ci/run` also measures the installation.
"""

import ctypes
import os
import platform
import struct
from collections.abc import Iterable

_SYSTEM_CALLS = {"x86_64": 298, "aarch64": 241}
_ATTRIBUTES_BYTES = 128
_PERF_TYPE_SOFTWARE = 1
_PERF_COUNT_SW_TASK_CLOCK = 1
_INHERIT = 1 << 1
_PERF_FLAG_FD_CLOEXEC = 1 << 3
_CALLING_THREAD = 0
_ANY_CPU = _NO_GROUP = -1


class CpuClock:
    """The CPU time of some threads, by default the calling one, and of all that they start from now on.

    Raises OSError if the kernel refuses, which it usually does without root.
    """

    def __init__(self, thread_ids: Iterable[int] = (_CALLING_THREAD,)) -> None:
        self._descriptors: list[int] = []
        for thread_id in thread_ids:
            try:
                self._descriptors.append(_open_task_clock(thread_id))
            except ProcessLookupError:
                # The thread has ended since it was listed.
                continue

    def read_s(self) -> float:
        total_ns: int = sum(struct.unpack("Q", os.read(each, 8))[0] for each in self._descriptors)
        return total_ns / 1e9

    def close(self) -> None:
        while self._descriptors:
            os.close(self._descriptors.pop())


def why_no_cpu_clock() -> str | None:
    """Return why this process cannot use a `CpuClock`, or None if it can."""
    try:
        CpuClock().close()
    except OSError as error:
        return f"the kernel's task clock is not available: {error}"
    return None


def _open_task_clock(thread_id: int) -> int:
    if platform.machine() not in _SYSTEM_CALLS:
        raise OSError(f"the number of perf_event_open on {platform.machine()} is not known")
    # The fields of perf_event_attr: type, size, config, sample_period, sample_type, read_format and the flags.
    fields = struct.pack(
        "IIQQQQQ", _PERF_TYPE_SOFTWARE, _ATTRIBUTES_BYTES, _PERF_COUNT_SW_TASK_CLOCK, 0, 0, 0, _INHERIT
    )
    attributes = ctypes.create_string_buffer(fields, _ATTRIBUTES_BYTES)
    arguments = [ctypes.c_long(each) for each in (thread_id, _ANY_CPU, _NO_GROUP, _PERF_FLAG_FD_CLOEXEC)]
    libc = ctypes.CDLL(None, use_errno=True)
    descriptor: int = libc.syscall(ctypes.c_long(_SYSTEM_CALLS[platform.machine()]), attributes, *arguments)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor

"""Makes file permissions apply to tests that run as root."""

import ctypes
import os
import struct
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

_CAPABILITY_VERSION_3 = 0x20080522
UNPRIVILEGED = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
"""The prefix of a command that runs without capabilities."""


def call_unprivileged[T](function: Callable[[], T]) -> T:
    """Call `function` in a new thread without capabilities, which Linux keeps per thread."""

    def call() -> T:
        header = ctypes.create_string_buffer(struct.pack("Ii", _CAPABILITY_VERSION_3, 0))
        if ctypes.CDLL(None, use_errno=True).capset(header, bytes(24)):
            raise OSError(ctypes.get_errno(), "capset")
        return function()

    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call).result()

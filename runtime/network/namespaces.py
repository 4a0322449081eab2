"""Open sockets inside the network namespace of another process, or inside a new namespace."""

import ctypes
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from runtime.system_calls import load_libc

_CLONE_NEWNET = 0x40000000


def run_in_netns_of[T](pid: int, work: Callable[[], T]) -> T:
    """Call `work` in the network namespace of a process, and return its result. Blocks briefly. Raises OSError.

    Sockets that `work` opens stay in that namespace. Only root may enter it.
    """
    results: list[T] = []
    errors: list[OSError] = []

    def enter() -> None:
        try:
            with open(f"/proc/{pid}/ns/net") as namespace:
                if load_libc().setns(namespace.fileno(), _CLONE_NEWNET) != 0:
                    raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            results.append(work())
        except OSError as error:
            errors.append(error)

    # setns(2) moves the calling thread only, so it is called in a thread that ends afterwards.
    thread = threading.Thread(target=enter, name="in-network-namespace")
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return results[0]


def run_in_new_netns[T](work: Callable[[], T]) -> T:
    """Call `work` in a new network namespace, and return its result.

    The namespace lasts as long as the sockets that `work` opens.
    """

    def enter() -> T:
        if load_libc().unshare(_CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), f"no new network namespace: {os.strerror(ctypes.get_errno())}")
        return work()

    # unshare(2) moves the calling thread only, so it is called in a thread that ends afterwards.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter).result()

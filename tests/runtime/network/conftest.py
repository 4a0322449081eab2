"""A fixture for tests that change the kernel's rules or links."""

import ctypes
import os
from collections.abc import Iterator

import pytest
from trio._core import _thread_cache

_NEW_NETWORK = 0x40000000
"""CLONE_NEWNET"""


@pytest.fixture
def own_network(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Moves the test's thread into a new network namespace, so that it cannot change the machine's rules."""
    # A thread stays in the namespace in which it began, and trio reuses idle worker threads, also to start programs.
    monkeypatch.setattr(_thread_cache, "THREAD_CACHE", _thread_cache.ThreadCache())
    libc = ctypes.CDLL(None, use_errno=True)
    before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    assert libc.unshare(_NEW_NETWORK) == 0, os.strerror(ctypes.get_errno())
    try:
        yield
    finally:
        assert libc.setns(before, _NEW_NETWORK) == 0, os.strerror(ctypes.get_errno())
        os.close(before)

"""Tests the clock synchronisation check, which the daemon calls repeatedly."""

import ctypes

from runtime.node.time_service import is_clock_synchronised


def test_the_c_library_is_loaded_only_once(monkeypatch):
    first, loads, load = is_clock_synchronised(), [], ctypes.CDLL
    monkeypatch.setattr(ctypes, "CDLL", lambda name, **options: loads.append(name) or load(name, **options))
    assert (is_clock_synchronised(), loads) == (first, [])

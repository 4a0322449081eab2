"""The garbage collector's settings, each in a process of its own because they are global."""

from __future__ import annotations

import subprocess
import sys

PRELUDE = """
import gc, itertools, weakref
from hivemind.node import heap

class Cycle:
    def __init__(self):
        self.itself = self
"""


def printed(program: str) -> str:
    done = subprocess.run([sys.executable, "-c", PRELUDE + program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_a_cycle_that_has_lived_for_long_is_freed() -> None:
    program = """
heap.FULL_COLLECTION_S = float("inf")
heap.tune_garbage_collector()
old = Cycle()
gc.collect()
alive = weakref.ref(old)
del old
rows = [[] for _ in range(10_000)]
print(alive())
"""
    assert printed(program) == "None"


def test_no_collection_visits_all_rows_of_a_large_state() -> None:
    """The clock says that a collection takes a microsecond for each object."""
    program = """
visited, now_s = [], 0.0

def count(phase, info):
    global now_s
    if phase == "stop":
        visited.append(len(gc.get_objects()))
        now_s += visited[-1] / 1e6

gc.callbacks += [count, heap.FullCollections(lambda: now_s)]
heap.tune_garbage_collector()
visited.clear()
rows = [[] for _ in range(200_000)]
print(max(visited))
"""
    assert 6_000 < int(printed(program)) < 12_000

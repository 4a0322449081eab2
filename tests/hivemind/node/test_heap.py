"""The garbage collector's settings, each in a process of its own because they are global."""

from __future__ import annotations

import subprocess
import sys

PRELUDE = """
import gc, weakref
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
    program = """
heap.tune_garbage_collector()
visited = []
gc.callbacks.append(lambda phase, info: visited.append(len(gc.get_objects())))
rows = [[] for _ in range(200_000)]
print(max(visited) / heap.MOST_SURVIVORS)
"""
    assert 1 < float(printed(program)) < 1.5

"""Tests the garbage collector settings, each in a separate process because they are global."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PRELUDE = """
import gc, types, weakref
from hivemind.node import memory_tuning

class Cycle:
    def __init__(self):
        self.itself = self
"""


def run_script(program: str) -> str:
    done = subprocess.run([sys.executable, "-c", PRELUDE + program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_a_long_lived_reference_cycle_is_freed() -> None:
    program = """
memory_tuning.MAX_COLLECTION_S = float("inf")
memory_tuning.tune_garbage_collector()
old = Cycle()
gc.collect()
alive = weakref.ref(old)
del old
rows = [[] for _ in range(10_000)]
print(alive())
"""
    assert run_script(program) == "None"


def test_no_collection_visits_all_rows_of_a_large_state() -> None:
    """The clock counts the objects that the collections have visited, so that the machine's speed does not matter."""
    program = """
visited = []

def count_visits():
    visited.append(len(gc.get_objects()))
    return sum(visited)

memory_tuning.time, memory_tuning.MAX_COLLECTION_S = types.SimpleNamespace(thread_time=count_visits), 12_000
memory_tuning.tune_garbage_collector()
rows = [[] for _ in range(200_000)]
print(max(visited) / memory_tuning.MAX_COLLECTION_S)
"""
    assert 1 < float(run_script(program)) < 1.5


FAILING_THREAD = """
import itertools, trio

class State:
    pass

async def fail_in_thread(state):
    try:
        await trio.to_thread.run_sync(int, "no number")
    except ValueError:
        gc.collect()
        print("excluded" if not any(each is state for each in gc.get_objects()) else "waits")

async def main(times_limit):
    memory_tuning.tune_garbage_collector()
    gc.disable()
    memory_tuning.time = types.SimpleNamespace(thread_time=itertools.count(0, \
times_limit * memory_tuning.MAX_COLLECTION_S).__next__)
    state = State()
    alive = weakref.ref(state)
    await fail_in_thread(state)
    del state
    while alive() is not None and any(each is alive() for each in gc.get_objects()):
        await trio.to_thread.run_sync(int)  # The worker thread holds its last error until it has ended that job.
        gc.collect()
    print("freed" if alive() is None else "kept")
"""


def test_the_error_of_a_thread_does_not_keep_the_frames_of_its_callers() -> None:
    assert run_script(FAILING_THREAD + "trio.run(main, 1.5)").split() == ["waits", "freed"]


def test_the_error_of_a_thread_does_not_let_collections_grow_without_a_limit() -> None:
    assert run_script(FAILING_THREAD + "trio.run(main, 2.5)").split()[0] == "excluded"


def test_collections_do_not_disturb_a_thread_that_fills_a_tuple() -> None:
    """The survivors were once counted in a list, whose reference kept CPython from resizing such a tuple."""
    program = """
import sys, threading
memory_tuning.tune_garbage_collector()
sys.setswitchinterval(1e-6)
errors, done = [], threading.Event()

def fill():
    while not done.is_set():
        try:
            tuple(number for number in range(50))
        except SystemError as error:
            errors.append(error)

thread = threading.Thread(target=fill)
thread.start()
for _ in range(300):
    gc.collect()
done.set()
thread.join()
print(len(errors))
"""
    assert run_script(program) == "0"


def test_free_pages_within_the_heap_go_back_to_the_system() -> None:
    program = """
import psutil, trio, trio.testing

async def main():
    memory_tuning.tune_malloc()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(memory_tuning.keep_trimming)
        await trio.sleep(1)
        pieces = [b"x" * 2**20 for _ in range(100)]
        del pieces[:-1]
        before = psutil.Process().memory_info().rss
        await trio.sleep(60)
        print(before - psutil.Process().memory_info().rss > 50 * 2**20)
        nursery.cancel_scope.cancel()

trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
"""
    assert run_script(program) == "True"

"""An entry whose handler raises is applied once, and does not stop the others."""

from pysyncobj import FAIL_REASON

from consensus.cooperative_steps import run_steps_to_completion
from consensus.raft import ApplyFailed


def commit(bench, commands):
    entries = [[command, index, 1] for index, command in enumerate(commands, 2)]
    bench.append("b", 1, (1, 0), entries, commit=1 + len(entries))


def test_a_state_machine_that_raises_does_not_stop_the_log(bench):
    commit(bench, [b"\0one", b"\0raise", b"\0two"])
    assert bench.fsm.entries == [b"one", b"two"]
    assert bench.core.last_applied == 4


def test_the_proposer_gets_the_error(bench):
    answers = []
    bench.core.awaiting_commit[2].append((1, lambda result, reason: answers.append((result, reason))))
    commit(bench, [b"\0raise"])
    ((result, reason),) = answers
    assert isinstance(result, ApplyFailed)
    assert reason == FAIL_REASON.SUCCESS


def test_a_callback_that_raises_applies_the_entry_once(bench):
    def callback(result, reason):
        raise RuntimeError("a callback should not")

    bench.core.awaiting_commit[2].append((1, callback))
    commit(bench, [b"\0one", b"\0two"])
    bench.tick()
    assert bench.fsm.entries == [b"one", b"two"]


def test_entries_are_applied_in_time_slices(bench):
    """Stock PySyncObj applies all committed entries in one go."""
    original = bench.fsm.apply_in_steps

    def slow(index, entry):
        bench.now_s += 0.003
        return run_steps_to_completion(original(index, entry))
        yield

    bench.fsm.apply_in_steps = slow
    commit(bench, [b"\0x"] * 10)
    assert len(bench.fsm.entries) == 2
    assert bench.core.wants_pump
    for _ in range(4):
        bench.tick()
    assert len(bench.fsm.entries) == 10
    assert not bench.core.wants_pump


def test_a_large_entry_is_applied_in_several_slices(bench):
    """Batches of hundreds of commands held the event loop for 150 ms."""
    original, steps = bench.fsm.apply_in_steps, []

    def large(index, entry):
        for number in range(10):
            bench.now_s += 0.003
            steps.append(number)
            yield
        return (yield from original(index, entry))

    bench.fsm.apply_in_steps = large
    commit(bench, [b"\0x"])
    assert steps == [0, 1]
    assert bench.core.wants_pump
    assert not bench.fsm.entries
    while bench.core.wants_pump:
        bench.tick()
    assert steps == list(range(10)), "each step once"
    assert len(bench.fsm.entries) == 1

"""Tests that the state fingerprint is updated from the rows that an entry writes, and differs after any divergence."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.replica.fingerprint import sum_row_hashes
from consensus.replica.snapshot import KEYED_TABLES, StateDamaged
from consensus.replica.state_machine import CHECKPOINT_ENTRIES, CHECKPOINTS_KEPT, StateMachine
from tests.consensus.making import Feed, spec
from tests.consensus.random_commands import random_command
from tests.consensus.test_machine import make_random_feed, seeds


@pytest.mark.slow
@given(seeds, st.integers(1, 100))
@settings(max_examples=40, deadline=None)
def test_the_incremental_fingerprint_equals_one_computed_from_all_rows(seed: int, steps: int) -> None:
    rng, feed = random.Random(seed), Feed()
    for _ in range(steps):
        command = random_command(rng, feed.state)
        feed(command)
        assert feed.fsm.fingerprint.rows == sum_row_hashes(feed.state, KEYED_TABLES), command


@given(seeds, st.integers(0, 60), st.integers(1, 60))
@settings(max_examples=30, deadline=None)
def test_a_restored_machine_continues_with_the_same_fingerprints(seed: int, steps: int, more: int) -> None:
    feed, restored, rng = make_random_feed(seed, steps), StateMachine(), random.Random(seed + 1)
    restored.restore(feed.fsm.freeze()())
    for _ in range(more):
        first = len(feed.entries)
        feed(random_command(rng, feed.state))
        for entry in feed.entries[first:]:
            restored.apply(restored.index + 1, entry)
        assert restored.fingerprint == feed.fsm.fingerprint


def apply_missing_entries(fsm: StateMachine, feed: Feed) -> None:
    for index in range(fsm.index, len(feed.entries)):
        fsm.apply(index + 1, feed.entries[index])


def test_a_divergence_remains_visible_after_the_row_is_overwritten() -> None:
    feed, other = make_random_feed(1, 30), StateMachine()
    apply_missing_entries(other, feed)
    assert other.fingerprint == feed.fsm.fingerprint
    feed.accepted(c.DeployApp(spec("odd", 1)))
    apply_missing_entries(other, feed)
    app = other.state.apps["odd"]
    other.state = replace(other.state, apps=other.state.apps.set("odd", replace(app, generation=7)))
    feed.accepted(c.DeleteApp("odd"))
    apply_missing_entries(other, feed)
    assert other.fingerprint.chain != feed.fsm.fingerprint.chain


def test_a_different_entry_at_the_same_index_changes_the_fingerprint() -> None:
    one, other = Feed(), Feed()
    one(c.ScaleApp("nothing", 1))
    other(c.ScaleApp("nothing", 2))
    assert one.state == other.state
    assert one.fsm.fingerprint.chain != other.fsm.fingerprint.chain


def test_a_state_changed_outside_the_log_is_not_written_as_a_snapshot() -> None:
    feed = make_random_feed(2, 40)
    feed.accepted(c.DeployApp(spec("odd", 1)))
    state = feed.fsm.state
    feed.fsm.state = replace(state, apps=state.apps.set("odd", replace(state.apps["odd"], generation=7)))
    with pytest.raises(StateDamaged, match="does not match its fingerprint"):
        feed.fsm.freeze()()


def test_a_changed_row_in_a_snapshot_is_refused() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(spec("web", 1)))
    data = feed.fsm.freeze()()
    with pytest.raises(StateDamaged, match="do not match its fingerprint"):
        StateMachine().restore(data.replace(b"busybox", b"busybux"))


def test_checkpoints_have_the_same_indexes_on_all_nodes() -> None:
    """Elections and voter changes also use log indexes; here they occupy 100, 299 and 300."""
    feed = Feed()
    for number in range(350):
        feed(c.DeployApp(spec(f"app{number % 40}", 0)))
    indexes = [index for index in range(1, len(feed.entries) + 3) if index not in (100, 299, 300)]
    machines = [StateMachine(), StateMachine()]
    for number, (index, entry) in enumerate(zip(indexes, feed.entries, strict=False)):
        machines[0].apply(index, entry)
        machines[1].apply(index, entry)
        if number == 150:
            data, machines[1] = machines[1].freeze()(), StateMachine()
            machines[1].restore(data)
    assert [*machines[0].checkpoints] == [101, 200, 301]
    assert machines[1].checkpoints == {index: machines[0].checkpoints[index] for index in (200, 301)}


def test_only_the_newest_checkpoints_are_kept() -> None:
    fsm, feed = StateMachine(), make_random_feed(4, 10)
    for number in range(CHECKPOINTS_KEPT + 5):
        fsm.apply(1 + number * CHECKPOINT_ENTRIES, feed.entries[0])
    assert len(fsm.checkpoints) == CHECKPOINTS_KEPT

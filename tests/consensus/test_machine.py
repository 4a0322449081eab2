"""Tests that the state machine is deterministic, applies each command once, and keeps its indexes and snapshots
complete.
"""

import itertools
import random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import asdict

from consensus import commands as c
from consensus.apply import _APPLY, apply_command, get_handler
from consensus.apply.draft import Draft
from consensus.cooperative_steps import run_steps_to_completion
from consensus.log.entry import MAX_ENTRY_BYTES, CommandId, Entry, encode
from consensus.log.feature_levels import LEVEL
from consensus.model.config_file import ConfigFile
from consensus.model.request_origin import Origin
from consensus.model.secret_and_config_versions import MAX_BYTES
from consensus.outcomes import Deployed, Done, Refusal
from consensus.replica.state_machine import SESSION_TTL_S, StateMachine
from consensus.store.index_rebuild import rebuild_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State, free_state_in_chunks
from tests.consensus.making import Feed, facts, spec
from tests.consensus.random_commands import random_command

seeds = st.integers(0, 2**32)


def tables(state: State) -> dict[str, Any]:
    return {name: dict(table) if hasattr(table, "items") else table for name, table in asdict(state).items()}


def draft(state: State, number: int = 1) -> Draft:
    return Draft(state, index=number, time_s=2000.0 + number, command_id=CommandId("s", number))


def make_random_feed(seed: int, steps: int) -> Feed:
    rng, feed = random.Random(seed), Feed()
    for _ in range(steps):
        feed(random_command(rng, feed.state))
    return feed


def test_every_command_has_an_apply_function() -> None:
    assert set(_APPLY) <= set(c.AnyCommand.__args__)
    for command in c.AnyCommand.__args__:
        assert get_handler(command)


@pytest.mark.slow
@given(seeds, st.integers(1, 120))
@settings(max_examples=150, deadline=None)
def test_indexes_always_equal_those_rebuilt_from_the_tables(seed: int, steps: int) -> None:
    check_random_commands(Feed(), seed, steps)


@pytest.mark.slow
@pytest.mark.parametrize("level", range(1, LEVEL))
@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 5), marks=pytest.mark.soak)], ids=str)
def test_the_invariants_hold_at_older_feature_levels(level: int, seeds: range) -> None:
    for seed in seeds:
        check_random_commands(Feed(level=level), seed, 300)


def check_random_commands(feed: Feed, seed: int, steps: int) -> None:
    rng = random.Random(seed)
    for _ in range(steps):
        before = feed.state
        command = random_command(rng, before)
        outcome = feed(command)
        assert tables(feed.state) == tables(rebuild_indexes(feed.state)), command
        if isinstance(outcome, Refusal):
            assert feed.state is before
        assert_invariants(feed.state)


def assert_invariants(state: State) -> None:
    """Check the invariants that hold after any sequence of commands."""
    for task in state.tasks.values():
        assert (task.app, task.revision) in state.specs
        assert task.node_id is None or task.node_id in state.nodes
        assert (task.run in state.runs if task.run else task.app in state.apps) or not task.wanted
    referenced = {(app.name, entry.revision) for app in state.apps.values() for entry in app.history}
    for app in state.apps.values():
        deployment = state.find_active_deployment(app)
        revisions = () if deployment is None else (deployment.old_revision, *deployment.new_revisions)
        referenced |= {(app.name, revision) for revision in revisions}
        referenced |= {(app.name, app.standby.revision)} if app.standby else set()
    referenced |= {(job.name, job.revision) for job in state.jobs.values()}
    referenced |= {(run.owner, run.revision) for run in state.runs.values()}
    used = {(task.app, task.revision) for task in state.tasks.values()}
    assert set(state.specs) == referenced | used | {(app.name, app.revision) for app in state.apps.values()}
    independent = {service.name for service in state.services.values() if service.own}
    assert {name for app in state.apps.values() for name in app.service_names} | independent == set(state.services)


@pytest.mark.slow
@given(seeds, st.integers(1, 100))
@settings(max_examples=60, deadline=None)
def test_the_same_entries_give_the_same_state_events_and_snapshot(seed: int, steps: int) -> None:
    feed, other = make_random_feed(seed, steps), StateMachine()
    for index, entry in enumerate(feed.entries, 1):
        other.apply(index, entry)
    assert other.freeze()() == feed.fsm.freeze()()


@pytest.mark.slow
@given(seeds, st.integers(0, 100), st.integers(0, 40))
@settings(max_examples=60, deadline=None)
def test_a_machine_restored_from_a_snapshot_behaves_like_the_original(seed: int, steps: int, more: int) -> None:
    feed = make_random_feed(seed, steps)
    data = feed.fsm.freeze()()
    restored = StateMachine()
    restored.restore(data)
    assert restored.freeze()() == data
    assert tables(restored.state) == tables(feed.state)
    rng = random.Random(seed + 1)
    for _ in range(more):
        first = len(feed.entries)
        outcome = feed(random_command(rng, feed.state))
        answers = [restored.apply(restored.index + 1, entry) for entry in feed.entries[first:]]
        assert answers[-1] == outcome
    assert restored.freeze()() == feed.fsm.freeze()()


@pytest.mark.slow
@given(seeds, st.integers(10, 100))
@settings(max_examples=150, deadline=None)
def test_repeated_commands_of_a_leader_have_no_effect(seed: int, steps: int) -> None:
    """Two successive leaders may propose the same commands, so these must be idempotent."""
    feed = make_random_feed(seed, steps)
    rng = random.Random(seed)
    leaders = (c.PlaceTasks, c.CreateTasks, c.RemoveTasks, c.RescheduleTasks, c.ReportTasks, c.RaiseAlert, c.StartNode)
    command = random_command(rng, feed.state)
    while not isinstance(command, leaders):
        command = random_command(rng, feed.state)
    once = draft(feed.state, 1)
    if isinstance(apply_command(once, command), Refusal):
        return
    twice = draft(once.state, 2)
    apply_command(twice, command)
    if isinstance(command, c.ReportTasks):
        # A batch may report one task twice with different statuses, but removed tasks stay removed.
        assert set(twice.state.tasks) == set(once.state.tasks)
    else:
        assert tables(twice.state) == tables(once.state), command
        assert not twice.events


@pytest.mark.parametrize("repeats", [1, 3])
def test_a_repeated_command_id_is_applied_once_with_the_same_outcome(repeats: int) -> None:
    feed = Feed()
    outcome = feed(c.DeployApp(spec("web", 2)))
    assert isinstance(outcome, Deployed)
    state, position = feed.state, feed.fsm.events.newest
    for _ in range(repeats):
        assert feed.fsm.apply(feed.fsm.index + 1, feed.entries[1]) == outcome
    assert feed.state is state
    assert feed.fsm.events.newest == position


def test_a_repeated_command_gets_its_refusal_again() -> None:
    """A retry must not succeed after the first attempt was refused, because the client already has the refusal."""
    feed = Feed()
    refusal = feed(c.ScaleApp("web", 3))
    assert isinstance(refusal, Refusal)
    feed.accepted(c.DeployApp(spec("web", 1)))
    assert feed.fsm.apply(feed.fsm.index + 1, feed.entries[1]) == refusal
    assert feed.state.apps["web"].spec.replicas == 1


def make_entry(session: str, number: int, command: c.AnyCommand, *, time_s: float = 1.0, below: int = 1) -> Entry:
    return Entry(id=CommandId(session, number), answered_below=below, time_s=time_s, command=command)


def test_acknowledged_outcomes_are_dropped_and_late_duplicates_are_refused() -> None:
    fsm = StateMachine()
    (late,) = encode(make_entry("s", 1, c.DeployApp(spec("web"))))
    fsm.apply(1, late)
    fsm.apply(2, *encode(make_entry("s", 2, c.DeleteApp("web"), below=2)))
    outcome = fsm.apply(3, late)
    assert isinstance(outcome, Refusal)
    assert not fsm.state.apps


@pytest.mark.parametrize("below", [2, 3, 5, 6, 2**62])
def test_a_session_keeps_only_the_outcomes_that_its_proposer_may_still_need(below: int) -> None:
    fsm, last = StateMachine(), 2**62
    for number in (4, 1, 2, 5):
        fsm.apply(fsm.index + 1, *encode(make_entry("s", number, c.DeleteApp("web"))))
    fsm.apply(fsm.index + 1, *encode(make_entry("s", last, c.DeleteApp("web"), below=below)))
    assert list(fsm._sessions["s"].answers) == [number for number in (4, 1, 2, 5, last) if number >= below]


def test_a_session_expires_an_hour_after_its_last_command() -> None:
    fsm = StateMachine()
    fsm.apply(1, *encode(make_entry("old", 1, c.DeployApp(spec("a")), time_s=0.0)))
    fsm.apply(2, *encode(make_entry("new", 1, c.DeployApp(spec("b")), time_s=SESSION_TTL_S - 1)))
    assert list(fsm._sessions) == ["old", "new"]
    fsm.apply(3, *encode(make_entry("newer", 1, c.DeployApp(spec("c")), time_s=SESSION_TTL_S + 1)))
    assert list(fsm._sessions) == ["new", "newer"]


class TestParts:
    """A command over 128 KiB is split into several entries. The last one applies the command, once."""

    BIG = c.DeployApp(spec("big", 1, env={f"K{i}": "x" * 1000 for i in range(400)}))

    def pieces(self, session: str = "s", number: int = 1) -> list[bytes]:
        pieces = encode(make_entry(session, number, self.BIG))
        assert len(pieces) > 3
        assert all(len(piece) <= MAX_ENTRY_BYTES for piece in pieces)
        return pieces

    def test_the_last_part_applies_the_command(self) -> None:
        fsm = StateMachine()
        *first, last = self.pieces()
        for i, piece in enumerate(first, 1):
            assert fsm.apply(i, piece) == Done()
            assert not fsm.state.apps
        assert isinstance(fsm.apply(9, last), Deployed)
        assert fsm.state.apps["big"].spec == self.BIG.spec
        assert not fsm._parts

    def test_a_retry_sends_all_parts_again_and_an_interrupted_attempt_has_no_effect(self) -> None:
        fsm = StateMachine()
        pieces = self.pieces()
        outcomes = [fsm.apply(i, p) for i, p in enumerate([*pieces[:2], pieces[3], *pieces, *pieces], 1)]
        deployed = [o for o in outcomes if isinstance(o, Deployed)]
        assert len(deployed) == 2
        assert deployed[0] == deployed[1]
        assert len(fsm.state.tasks) == 1

    def test_parts_of_different_commands_do_not_mix(self) -> None:
        fsm = StateMachine()
        ours, theirs = self.pieces("a"), self.pieces("b")
        outcomes = [
            fsm.apply(i, p) for i, p in enumerate([x for pair in zip(ours, theirs, strict=True) for x in pair], 1)
        ]
        assert isinstance(outcomes[-2], Deployed)
        assert isinstance(outcomes[-1], Refusal)

    def test_another_sessions_first_command_does_not_drop_the_parts_of_ours(self) -> None:
        """The parts belong to a session that has no applied command yet, and must survive the cleanup of sessions."""
        fsm = StateMachine()
        *first, last = self.pieces("a")
        for i, piece in enumerate(first, 1):
            fsm.apply(i, piece)
        fsm.apply(20, *encode(make_entry("b", 1, c.DeployApp(spec("small")))))
        assert isinstance(fsm.apply(21, last), Deployed)

    def test_a_snapshot_between_two_parts_keeps_them(self) -> None:
        fsm, restored = StateMachine(), StateMachine()
        *first, last = self.pieces()
        for i, piece in enumerate(first, 1):
            fsm.apply(i, piece)
        restored.restore(fsm.freeze()())
        assert isinstance(restored.apply(9, last), Deployed)

    def test_a_snapshot_between_two_steps_of_the_last_part_keeps_the_others(self) -> None:
        fsm, restored = StateMachine(), StateMachine()
        origin = Origin(user_id="u", address="a", action="POST /deploy")
        whole = Entry(id=CommandId("a", 1), time_s=1000.0, command=self.BIG, origin=origin)
        *first, last = encode(whole)
        for i, piece in enumerate(first, 1):
            fsm.apply(i, piece)
        steps = fsm.apply_in_steps(9, last)
        next(steps)
        restored.restore(fsm.freeze()())
        assert not fsm.state.apps
        assert run_steps_to_completion(steps) == restored.apply(9, last)
        assert restored.freeze()() == fsm.freeze()()

    def test_a_stray_part_leaves_nothing_behind(self) -> None:
        fsm = StateMachine()
        fsm.apply(1, self.pieces()[2])
        assert not fsm._parts


def test_an_unreadable_entry_stops_the_state_machine() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(spec("web")))
    state = feed.state
    assert isinstance(feed.fsm.apply(2, b"\x07junk"), Refusal)
    assert feed.fsm.fault is not None
    assert isinstance(feed.fsm.apply(3, feed.entries[0]), Refusal)
    assert feed.state is state


@pytest.mark.parametrize("data", [b"", b"\x00", b"\x90", b"\x91\x92\xa1x\xc4\x00", b"junk"])
def test_an_invalid_snapshot_is_refused_without_changes(data: bytes) -> None:
    feed = Feed()
    feed.add_nodes(1)
    state = feed.state
    with pytest.raises(ValueError, match="snapshot"):
        feed.fsm.restore(data)
    assert feed.state is state


def test_large_rows_are_written_in_small_snapshot_chunks() -> None:
    """Encoding a piece holds the interpreter lock."""
    feed = Feed()
    for name in ("a", "b", "c", "d", "e", "f"):
        row = ConfigFile(name=name, created_at_s=1.0, created_by="u", updated_at_s=1.0, updated_by="u")
        feed.accepted(c.CreateConfigFile(row, name.encode() * MAX_BYTES))
    pieces = list(feed.fsm.image()())
    assert max(map(len, pieces)) < 4 * MAX_BYTES
    restored = StateMachine()
    restored.restore(b"".join(pieces))
    assert restored.state == feed.state


def test_listeners_get_the_names_of_changed_apps() -> None:
    feed, notified = Feed(), list[set[str]]()

    def listener(apps: Any) -> None:
        notified.append(set(apps))

    feed.fsm.add_app_change_listener(listener)
    feed.accepted(c.AddNode("n1", facts()), c.DeployApp(spec("web")), c.DeployApp(spec("api")), c.RestartApp("web"))
    feed(c.ScaleApp("none", 1))
    assert notified == [{"web"}, {"api"}, {"web"}]
    notified.clear()
    feed.fsm.restore(feed.fsm.freeze()())
    assert notified == [{"web", "api"}]
    feed.fsm.remove_app_change_listener(listener)
    feed.accepted(c.DeleteApp("web"))
    assert len(notified) == 1


def test_apps_missing_from_a_restored_snapshot_are_reported_as_changed() -> None:
    """Otherwise a node that was away would keep the packet rules of a deleted app."""
    feed, behind, notified = Feed(), StateMachine(), list[set[str]]()
    feed.accepted(c.AddNode("n1", facts()), c.DeployApp(spec("web")), c.DeployApp(spec("api")))
    behind.restore(feed.fsm.freeze()())
    behind.add_app_change_listener(lambda apps: notified.append(set(apps)))
    feed.accepted(c.DeleteApp("web"))
    behind.restore(feed.fsm.freeze()())
    assert notified == [{"web", "api"}]


def test_a_replaced_state_is_freed_a_hundred_rows_at_a_time() -> None:
    freed = 0

    class Row:
        def __del__(self) -> None:
            nonlocal freed
            freed += 1

    holder = [State(apps=Map((str(number), Row()) for number in range(250)))]  # type: ignore[misc]
    steps = [freed for _ in free_state_in_chunks(holder)]
    assert steps[0] == 0
    assert max(b - a for a, b in itertools.pairwise(steps)) == 100
    assert freed == 250

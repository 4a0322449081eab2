"""Tests the event log: identical on all nodes, resumable by event ID, and with a gap marker for pruned events."""

from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.event import Event, EventId, EventPosition, EventType
from consensus.model.node import NodeStatus
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.replica.event_history import EventGap, EventLog, EventLogSnapshot
from consensus.replica.event_stream import find_resume_position, format_event_id
from consensus.replica.state_machine import StateMachine
from tests.consensus.making import Feed, running, spec


async def follow_events(fsm: StateMachine, position: EventPosition) -> AsyncIterator[Event | EventGap]:
    """Yield all events after `position`, forever. An `EventGap` stands in for events that were already discarded.

    Close the stream after use, with `contextlib.aclosing`.
    """
    while True:
        index = fsm.watch.index
        news = fsm.events.read_after(position)
        if isinstance(news, EventGap):
            yield news
            position = news.until
            continue
        for event in news:
            yield event
            position = event.position
        if not news:
            await fsm.watch.wait_past_index(index)


def event(index: int, number: int = 0) -> Event:
    return Event(position=EventPosition(index, number), type=EventType.NODE_JOINED, resources=[], data={})


def list_event_types(feed: Feed, after: EventPosition) -> list[str]:
    result = feed.fsm.events.read_after(after)
    assert not isinstance(result, EventGap)
    return [e.type.value for e in result]


@given(st.lists(st.integers(0, 4), max_size=60), st.integers(1, 12), st.integers(0, 70))
def test_reading_after_a_position_returns_all_later_events_or_a_gap(
    sizes: list[int], remembered: int, since: int
) -> None:
    log, everything = EventLog(remembered=remembered), list[Event]()
    for index, size in enumerate(sizes, 1):
        batch = [event(index, n) for n in range(size)]
        log.append(batch)
        everything += batch
    position, got = EventPosition(since, 0), list[Event]()
    result = log.read_after(position, most=3)
    if isinstance(result, EventGap):
        assert result.after == position < result.until
        position = result.until
        result = log.read_after(position, most=3)
    while result:
        assert not isinstance(result, EventGap)
        got += result
        result = log.read_after(got[-1].position, most=3)
    assert got == [e for e in everything if e.position > position]
    assert len(got) >= min(remembered, len([e for e in everything if e.position > EventPosition(since, 0)]))
    assert log.newest == (everything[-1].position if everything else EventPosition(0, 0))


def test_a_snapshot_keeps_the_newest_events_and_the_end_of_the_gap() -> None:
    log = EventLog(remembered=10)
    log.append([event(i) for i in range(1, 16)])
    history = log.freeze()
    assert [e.position.index for e in history.events] == list(range(6, 16))
    assert history.forgotten == EventPosition(5, 0)
    restored = EventLog(history, remembered=10)
    assert restored.read_after(EventPosition(3, 0)) == EventGap(EventPosition(3, 0), EventPosition(5, 0))
    assert restored.read_after(EventPosition(5, 0)) == list(history.events)
    assert EventLog(EventLogSnapshot(), remembered=10).newest == EventPosition(0, 0)


def test_ids_name_epoch_index_and_number() -> None:
    feed = Feed()
    text = format_event_id(feed.fsm, EventPosition(7, 2))
    assert text == "e1.7.2"
    assert str(EventId.parse(text)) == text
    for wrong in ("", "7.2", "e1.7", "e1.x.2", "e1.7.2.1", "e1.-1.0"):
        with pytest.raises(ValueError, match="event id"):
            EventId.parse(wrong)


def test_resuming_continues_after_the_id_and_starts_over_for_another_epoch() -> None:
    feed = Feed()
    feed.add_nodes(2)
    newest = feed.fsm.events.newest
    assert find_resume_position(feed.fsm, None) == newest
    assert find_resume_position(feed.fsm, "e1.3.0") == EventPosition(3, 0)
    assert find_resume_position(feed.fsm, "e0.900.0") == EventPosition(0, 0)
    with pytest.raises(ValueError, match="event id"):
        find_resume_position(feed.fsm, "yesterday")


async def test_following_yields_past_and_new_events_exactly_once() -> None:
    feed = Feed()
    feed.add_nodes(2)
    got: list[EventPosition] = []
    with trio.fail_after(5):
        async with aclosing(follow_events(feed.fsm, EventPosition(0, 0))) as events:
            async for item in events:
                assert isinstance(item, Event)
                got.append(item.position)
                if len(got) in (2, 6):
                    feed.accepted(c.DeployApp(spec(f"app{len(got)}")), c.DeleteApp(f"app{len(got)}"))
                if item.position == feed.fsm.events.newest and len(got) >= 8:
                    break
    everything = feed.fsm.events.read_after(EventPosition(0, 0))
    assert isinstance(everything, list)
    assert got == [e.position for e in everything]


async def test_a_client_can_resume_on_another_node() -> None:
    """One replica has applied the whole log, the other a snapshot and the entries after it."""
    feed = Feed()
    feed.add_nodes(3)
    other = StateMachine()
    other.restore(feed.fsm.freeze()())
    seen = len(feed.entries)
    feed.accepted(c.DeployApp(spec("web", 2)), c.DeleteApp("web"), c.RemoveNode("n2"))
    for entry in feed.entries[seen:]:
        other.apply(other.index + 1, entry)
    everything = feed.fsm.events.read_after(EventPosition(0, 0))
    assert isinstance(everything, list)
    for i, last in enumerate(everything):
        position = find_resume_position(other, format_event_id(feed.fsm, last.position))
        assert other.events.read_after(position) == everything[i + 1 :]


def test_a_subscriber_that_is_too_slow_gets_a_gap() -> None:
    log = EventLog(remembered=5)
    for i in range(1, 30):
        log.append([event(i)])
    gap = log.read_after(EventPosition(2, 0))
    assert isinstance(gap, EventGap)
    rest = log.read_after(gap.until)
    assert isinstance(rest, list)
    assert rest[-1].position.index == 29


class TestEmittedEvents:
    """The events of the API reference and the commands that cause them."""

    def test_node_lifecycle_changes_emit_events(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        assert list_event_types(feed, EventPosition(0, 0)) == ["node_joined", "node_health_changed"]
        start = feed.fsm.events.newest
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.RESTARTING))
        assert list_event_types(feed, start) == ["node_health_changed"]
        start = feed.fsm.events.newest
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.RESTARTING, NodeStatus.LOST))
        assert list_event_types(feed, start) == ["node_health_changed", "node_left"]
        start = feed.fsm.events.newest
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.LOST, NodeStatus.READY))
        assert list_event_types(feed, start) == ["node_joined", "node_health_changed"]

    def test_a_container_that_exits_before_its_first_report_emits_start_and_stop_events(self) -> None:
        """Each restart in a crash loop emits both events, although no report has the state `running`."""
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(c.DeployApp(spec("web")))
        (task,) = feed.tasks()
        feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
        feed.report(TaskStatus(state=TaskState.STARTING, engine_id="e"), task.id)
        crashed = TaskStatus(state=TaskState.FAILED, engine_id="e", started_at_s=5.0, exit_code=7)
        start = feed.fsm.events.newest
        feed.report(crashed, task.id)
        assert list_event_types(feed, start) == ["container_started", "container_stopped"]
        (_, ended) = feed.fsm.events.freeze().events[-2:]
        assert (ended.data["status"], ended.data["exit_code"]) == ("failed", 7)
        start = feed.fsm.events.newest
        feed.report(replace(crashed, message="given up", final=True), task.id)
        assert list_event_types(feed, start) == []
        feed.report(replace(crashed, restart_count=1, started_at_s=6.0), task.id)
        assert list_event_types(feed, start) == ["container_started", "container_stopped"]

    def test_container_lifecycle_changes_emit_events(self) -> None:
        feed = Feed()
        feed.add_nodes(1)
        feed.accepted(c.DeployApp(spec("web")))
        (task,) = feed.tasks()
        feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
        start = feed.fsm.events.newest
        feed.report(TaskStatus(state=TaskState.STARTING, engine_id="e"), task.id)
        feed.report(running(health=Health.STARTING), task.id)
        feed.report(running(), task.id)
        feed.accepted(c.DeleteApp("web"))
        feed.accepted(c.ReportTasks("n1", [], [task.id]))
        assert list_event_types(feed, start) == [
            "container_created",
            "container_started",
            "container_health_changed",
            "container_health_changed",
            "service_updated",
            "app_deleted",
            "service_updated",
            "container_stopped",
            "container_deleted",
        ]
        assert not feed.state.tasks


@pytest.mark.parametrize(("level", "expected"), [(2, []), (LEVEL, ["app_created", "app_deleted"])])
def test_apps_are_created_and_deleted_with_events(level: int, expected: list[str]) -> None:
    feed = Feed(level=level)
    feed.accepted(c.DeployApp(spec(name="web")))
    feed.accepted(c.DeleteApp("web"))
    assert [kind for kind in list_event_types(feed, EventPosition(0, 0)) if kind.startswith("app_")] == expected

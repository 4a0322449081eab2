"""Resumable streams of cluster events: past events and then live ones, with no gap or duplicate at the switch."""

from __future__ import annotations

from collections.abc import AsyncIterator

from consensus.model.event import Event, EventId, EventPosition
from consensus.replica.event_history import EventGap
from consensus.replica.state_machine import StateMachine


def format_event_id(fsm: StateMachine, position: EventPosition) -> str:
    cluster = fsm.state.cluster
    return str(EventId("" if cluster is None else cluster.epoch, position))


def find_resume_position(fsm: StateMachine, since: str | None) -> EventPosition:
    """Return the position at which to resume after the event id `since`, or the latest position if it is None.

    An id from another cluster epoch belongs to a different history. The stream then starts with all retained events,
    preceded by an `EventGap` if older ones were discarded.

    Raises:
        ValueError: `since` is not an event id.
    """
    if since is None:
        return fsm.events.newest
    return EventPosition(0, 0) if is_from_other_epoch(fsm, since) else EventId.parse(since).position


def is_from_other_epoch(fsm: StateMachine, event_id: str) -> bool:
    """Return whether an event id belongs to a different history of the cluster. Raises ValueError if it is no id."""
    epoch, cluster = EventId.parse(event_id).epoch, fsm.state.cluster
    return cluster is None or epoch != cluster.epoch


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

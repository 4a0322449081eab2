"""Streams of events: first the remembered ones, and then new ones, without a gap or a repetition in between."""

from __future__ import annotations

from collections.abc import AsyncIterator

from consensus.model.event import Event, EventId, EventPosition
from consensus.replica.events import Gap
from consensus.replica.state_machine import StateMachine


def format_event_id(fsm: StateMachine, position: EventPosition) -> str:
    cluster = fsm.state.cluster
    return str(EventId("" if cluster is None else cluster.epoch, position))


def resume_position(fsm: StateMachine, since: str | None) -> EventPosition:
    """Return the position after the event id `since`; without one, that of the latest event.

    An id of another epoch belongs to another history. The stream then begins with all remembered events, after a Gap if
    some are forgotten.

    Raises:
        ValueError: `since` is not an event id.
    """
    if since is None:
        return fsm.events.newest
    known = EventId.parse(since)
    cluster = fsm.state.cluster
    if cluster is None or known.epoch != cluster.epoch:
        return EventPosition(0, 0)
    return known.position


async def follow(fsm: StateMachine, position: EventPosition) -> AsyncIterator[Event | Gap]:
    """Yield all events after `position`, without an end. A Gap replaces forgotten ones.

    Close the stream after use, with `contextlib.aclosing`.
    """
    while True:
        index = fsm.watch.index
        news = fsm.events.read_after(position)
        if isinstance(news, Gap):
            yield news
            position = news.until
            continue
        for event in news:
            yield event
            position = event.position
        if not news:
            await fsm.watch.wait_past(index)

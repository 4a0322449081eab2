"""Event ids, and the position at which a stream of cluster events resumes after one."""

from consensus.model.event import EventId, EventPosition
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

"""Events for one client: filtered, from the last one that the client has, then live. A feed holds only a position."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import trio
from msgspec import Struct

from api.http.errors import InvalidRequest
from api.resources.names import Selector
from consensus.model.event import Event, EventType
from consensus.model.namespace import short
from consensus.queries.namespaces import NAMED_TABLES, WORKLOADS
from consensus.replica.events import Gap
from consensus.replica.follow import format_event_id, resume_position
from consensus.replica.state_machine import StateMachine
from consensus.rights.reach import Reach
from consensus.store.state import State
from consensus.store.tables import TABLES

GAP = "gap"
_SSE_NAMES = {kind: kind.value.replace("_", ".", 1) for kind in EventType}
_KINDS = frozenset(table.kind for table in TABLES.values() if table.kind)
_NAMED: Mapping[str, tuple[str, ...]] = {
    TABLES[name].kind: WORKLOADS if name in WORKLOADS else (name,) for name in sorted(NAMED_TABLES)
}
"""The kinds of resources that have names, with the tables in which a name is unique. Other resources have ids."""
_ANY = "*"


class EventItem(Struct, frozen=True, omit_defaults=True):
    """An event as clients get it.

    Attributes:
        type: with an underscore, such as ``container_created``.
    """

    type: str
    data: Any
    id: str

    @property
    def sse_name(self) -> str:
        return _SSE_NAMES[EventType(self.type)] if self.type != GAP else GAP


class Filter(Struct, frozen=True):
    """The events that a client wants; without `types` and `resources` all within `reach`.

    Attributes:
        resources: kinds, ids, and names with their kind and namespace: ``app/shop/web``, or ``app/*/web`` for every
            namespace.
    """

    reach: Reach
    types: frozenset[str] = frozenset()
    resources: frozenset[str] = frozenset()

    @classmethod
    def of(cls, state: State, reach: Reach, types: Iterable[str], resources: Iterable[str]) -> Filter:
        """The filter that a client describes.

        Args:
            state: finds the namespace of bare names.
            types: spelled with a dot or an underscore.
            resources: each ``app/web``, ``app:web``, ``app/shop/web``, a kind (``apps``), or a name or id (``web``).

        Raises:
            InvalidRequest: a type is unknown, or rows of several namespaces have a name.
        """
        known = {kind.value for kind in EventType}
        chosen = {name.replace(".", "_") for name in types}
        for name in chosen - known:
            raise InvalidRequest(
                f"parameter 'types': unknown event type {name!r}; there are: {', '.join(sorted(known))}"
            )
        selector = Selector(state, reach)
        return cls(reach, frozenset(chosen), frozenset(one for name in resources for one in _wanted(selector, name)))

    def passes(self, event: Event) -> bool:
        if not self.reach.holds(event.namespace):
            return False
        if self.types and event.type.value not in self.types:
            return False
        if not self.resources:
            return True
        for resource in event.resources:
            kind, _, name = resource.partition("/")
            if kind in _NAMED:
                name = short(name)
                spellings: tuple[str, ...] = (
                    kind,
                    kind + "s",
                    f"{kind}/{event.namespace}/{name}",
                    f"{kind}/{_ANY}/{name}",
                )
            else:
                spellings = (resource, name, kind, kind + "s", f"{kind}s/{name}")
            if not self.resources.isdisjoint(spellings):
                return True
        return False


def _wanted(selector: Selector, resource: str) -> Iterator[str]:
    """`resource` as in `Filter.resources`: as a kind or id, and as the name of each kind that it may mean."""
    resource = resource.replace(":", "/", 1)
    yield resource
    kind, slash, reference = resource.partition("/")
    kind = kind if kind in _KINDS else kind.removesuffix("s")
    if not slash or kind not in _KINDS:
        kinds, reference = tuple(_NAMED), resource
    else:
        kinds = (kind,) if kind in _NAMED else ()
    for named in kinds:
        namespace, name = selector.select(_NAMED[named], reference)
        yield f"{named}/{namespace or _ANY}/{name}"


class Feed:
    """A client's position in the event history.

    Args:
        since: the id of the last event that the client has; None: from now on.
        remembered: begin with the oldest event that the node still has, if `since` is None.

    Raises:
        InvalidRequest: `since` is not an event id.
    """

    def __init__(self, fsm: StateMachine, *, since: str | None, wanted: Filter, remembered: bool = False) -> None:
        self._fsm = fsm
        self._wanted = wanted
        try:
            self._position = fsm.events.before_oldest if remembered else resume_position(fsm, since)
        except ValueError as error:
            raise InvalidRequest(f"parameter 'since': {error}") from None
        self.live = False

    @property
    def last_id(self) -> str:
        """The id of the newest event that was sent to this client or filtered out."""
        return format_event_id(self._fsm, self._position)

    def ready(self) -> list[EventItem]:
        """The next events that have happened already, in order; empty if the client has all.

        `live` becomes True when the client has all events for the first time.
        """
        events = self.take()
        return [events] if isinstance(events, EventItem) else [self.item(event) for event in events]

    def take(self) -> list[Event] | EventItem:
        """As `ready`, but events are not converted yet; a gap is."""
        while True:
            news = self._fsm.events.read_after(self._position)
            if isinstance(news, Gap):
                return self._gap(news)
            if not news:
                self.live = True
                return []
            self._position = news[-1].position
            wanted = [event for event in news if self._wanted.passes(event)]
            if wanted:
                return wanted

    async def more(self) -> None:
        """Waits until the replica applies another entry. Call it after `ready` was empty. May be cancelled."""
        # There is no checkpoint between `ready` and this line, so no entry can be applied unnoticed.
        await self._fsm.watch.wait_past(self._fsm.watch.index)

    def item(self, event: Event) -> EventItem:
        return EventItem(event.type.value, event.data, format_event_id(self._fsm, event.position))

    def _gap(self, gap: Gap) -> EventItem:
        self._position = gap.until
        return EventItem(
            GAP,
            {
                "after": format_event_id(self._fsm, gap.after),
                "until": format_event_id(self._fsm, gap.until),
                "message": "the events between are no longer stored; read the resources again",
            },
            format_event_id(self._fsm, gap.until),
        )


async def remembered(fsm: StateMachine, wanted: Filter, *, since: str | None, limit: int) -> list[EventItem]:
    """The newest `limit` events that the node still has, or the first ones after `since`. Raises InvalidRequest."""
    events = await all_remembered(fsm, wanted, since=since)
    return events[:limit] if since is not None else events[-limit:]


async def all_remembered(fsm: StateMachine, wanted: Filter, *, since: str | None) -> list[EventItem]:
    """All events that the node still has, oldest first. Raises InvalidRequest."""
    feed = Feed(fsm, since=since, wanted=wanted, remembered=since is None)
    events: list[EventItem] = []
    while ready := feed.ready():
        events += ready
        await trio.lowlevel.checkpoint()
    return events

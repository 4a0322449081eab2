"""One client's feed of cluster events: filtered, resumed after the client's last event, and then live.

A feed buffers no events. It holds only a position in the node's event history.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import trio
from msgspec import Struct

from api.http.errors import InvalidRequest
from api.resources.name_resolution import FilterNameResolver
from api.resources.ownership_filter import OwnershipFilter
from api.views.log_excerpts import format_event_data
from consensus.authorization.namespace_scope import NOWHERE, NamespaceScope
from consensus.model.event import Event, EventId, EventPosition, EventType
from consensus.model.namespace import strip_namespace
from consensus.queries.namespace_authorization import NAMED_TABLES, WORKLOADS
from consensus.replica.event_history import EventGap
from consensus.replica.event_stream import find_resume_position, format_event_id, is_from_other_epoch
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from consensus.store.tables import TABLES

GAP = "gap"
_SSE_NAMES = {kind: kind.value.replace("_", ".", 1) for kind in EventType}
_KINDS = frozenset(table.kind for table in TABLES.values() if table.kind)
_NAMED_RESOURCE_TABLES: Mapping[str, tuple[str, ...]] = {
    TABLES[name].kind: WORKLOADS if name in WORKLOADS else (name,) for name in sorted(NAMED_TABLES)
}
"""The resource kinds that have names, with the tables in which a name is unique. Other resources have IDs."""
_ANY = "*"


class EventItem(Struct, frozen=True, omit_defaults=True):
    """An event, in the form in which clients receive it.

    Attributes:
        type: the event type, spelled with an underscore, such as ``container_created``.
    """

    type: str
    data: Any
    id: str

    @property
    def sse_name(self) -> str:
        return _SSE_NAMES[EventType(self.type)] if self.type != GAP else GAP


class EventFilter(Struct, frozen=True):
    """Selects the events that a client wants.

    Without `types` and `resources`, all events in the namespaces of `reach` match.

    Attributes:
        resources: resource kinds, IDs, and names with their kind and namespace, such as ``app/shop/web``, or
            ``app/*/web`` for every namespace.
        log_reach: the namespaces whose events keep the log lines in their messages.
    """

    reach: NamespaceScope
    types: frozenset[str] = frozenset()
    resources: frozenset[str] = frozenset()
    log_reach: NamespaceScope = NOWHERE

    @classmethod
    def from_query_parameters(
        cls,
        state: State,
        reach: NamespaceScope,
        types: Iterable[str],
        resources: Iterable[str],
        log_reach: NamespaceScope = NOWHERE,
    ) -> EventFilter:
        """Build a filter from a client's query parameters.

        Args:
            state: used to find the namespace of unqualified names.
            types: event types, spelled with a dot or an underscore.
            resources: each is ``app/web``, ``app:web``, ``app/shop/web``, a kind (``apps``), or a name or ID (``web``).

        Raises:
            InvalidRequest: a type is unknown, or a name is ambiguous because it exists in several namespaces.
        """
        known = {kind.value for kind in EventType}
        chosen = {name.replace(".", "_") for name in types}
        for name in chosen - known:
            raise InvalidRequest(
                f"parameter 'types': unknown event type {name!r}; there are: {', '.join(sorted(known))}"
            )
        selector = FilterNameResolver(state, reach)
        return cls(
            reach,
            frozenset(chosen),
            frozenset(one for name in resources for one in _expand_resource_filter(selector, name)),
            log_reach,
        )

    def matches(self, event: Event) -> bool:
        if not self.reach.holds(event.namespace):
            return False
        if self.types and event.type.value not in self.types:
            return False
        if not self.resources:
            return True
        for resource in event.resources:
            kind, _, name = resource.partition("/")
            if kind in _NAMED_RESOURCE_TABLES:
                name = strip_namespace(name)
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


def _expand_resource_filter(selector: FilterNameResolver, resource: str) -> Iterator[str]:
    """Yield every `EventFilter.resources` entry that `resource` may mean: a kind, an ID, or a name of any kind."""
    resource = resource.replace(":", "/", 1)
    yield resource
    kind, slash, reference = resource.partition("/")
    kind = kind if kind in _KINDS else kind.removesuffix("s")
    if not slash or kind not in _KINDS:
        kinds, reference = tuple(_NAMED_RESOURCE_TABLES), resource
    else:
        kinds = (kind,) if kind in _NAMED_RESOURCE_TABLES else ()
    for named in kinds:
        namespace, name = selector.resolve_filter_name(_NAMED_RESOURCE_TABLES[named], reference)
        yield f"{named}/{namespace or _ANY}/{name}"


class EventFeed:
    """A client's position in the event history.

    Args:
        since: the ID of the client's last event; None to start with new events.
        remembered: if `since` is None, start with the oldest event that the node still stores.
        still_allowed: returns whether the client still has the permissions with which it opened the feed.

    Raises:
        InvalidRequest: `since` is not an event ID.
    """

    def __init__(
        self,
        fsm: StateMachine,
        *,
        since: str | None,
        wanted: EventFilter,
        remembered: bool = False,
        still_allowed: Callable[[], bool] = lambda: True,
    ) -> None:
        self._fsm = fsm
        self._wanted = wanted
        self._still_allowed = still_allowed
        self._opened_at = find_resume_position(fsm, None)
        try:
            self._position = fsm.events.position_before_oldest if remembered else find_resume_position(fsm, since)
        except ValueError as error:
            raise InvalidRequest(f"parameter 'since': {error}") from None
        # A client at index 0 has seen nothing that could be lost.
        is_foreign = since is not None and is_from_other_epoch(fsm, since) and EventId.parse(since).position.index
        self._foreign_id = since if is_foreign else None
        self._ownership_filter = OwnershipFilter.for_scopes([wanted.reach])
        self._owners = fsm.state.tenants, fsm.state.namespace_owners
        self._first_events: dict[str | None, EventPosition] = {}
        """The first position that the client may read, by namespace. Valid for `_owners`."""
        self.live = False

    @property
    def last_id(self) -> str:
        """The id of the newest event that was sent to this client or filtered out."""
        if self._foreign_id is not None:
            # Until the gap is sent, resuming must yield it again. The client's own text could break an SSE line.
            return str(EventId("earlier", EventId.parse(self._foreign_id).position))
        return format_event_id(self._fsm, self._position)

    def take_client_events(self) -> list[EventItem]:
        """Return the next available events in order, or an empty list if the client is up to date.

        `live` becomes True when the client first catches up.
        """
        events = self.take_raw_events()
        return [events] if isinstance(events, EventItem) else [self.to_event_item(event) for event in events]

    def take_raw_events(self) -> list[Event] | EventItem:
        """Return the next available events in their internal form.

        A gap in the history is returned as a single EventItem.
        """
        if (after := self._foreign_id) is not None:
            self._foreign_id = None
            message = "the cluster was restored or recovered, and may have lost changes; read the resources again"
            return self._skip_and_report_gap(after, self._fsm.events.position_before_oldest, message)
        while True:
            news = self._fsm.events.read_after(self._position)
            if isinstance(news, EventGap):
                message = "the events between are no longer stored; read the resources again"
                return self._skip_and_report_gap(format_event_id(self._fsm, news.after), news.until, message)
            if not news:
                self.live = True
                return []
            self._position = news[-1].position
            wanted = [event for event in news if self._wanted.matches(event) and self._may_read(event)]
            if wanted:
                return wanted

    def _may_read(self, event: Event) -> bool:
        state, namespace = self._fsm.state, event.namespace
        if state.tenants is not self._owners[0] or state.namespace_owners is not self._owners[1]:
            self._owners, self._first_events = (state.tenants, state.namespace_owners), {}
        if namespace not in self._first_events:
            self._first_events[namespace] = self._ownership_filter.find_history_start(state, namespace).first_event
        first = self._first_events[namespace]
        # Streams recheck credentials only periodically, and the namespace may have got a new owner meanwhile.
        return event.position >= first and (first <= self._opened_at or self._still_allowed())

    async def wait_for_new_events(self) -> None:
        """Wait until the node applies another log entry. Call this after `ready` returned nothing. Safe to cancel."""
        # There is no checkpoint between `ready` and this line, so no entry can be applied unnoticed.
        await self._fsm.watch.wait_past_index(self._fsm.watch.index)

    def to_event_item(self, event: Event) -> EventItem:
        data = format_event_data(event, shows_logs=self._wanted.log_reach.holds(event.namespace))
        return EventItem(event.type.value, data, format_event_id(self._fsm, event.position))

    def _skip_and_report_gap(self, after: str, until: EventPosition, message: str) -> EventItem:
        self._position = until
        return EventItem(GAP, {"after": after, "until": self.last_id, "message": message}, self.last_id)


async def list_stored_events(
    fsm: StateMachine, wanted: EventFilter, *, since: str | None, limit: int
) -> list[EventItem]:
    """Return the newest `limit` stored events, or the first `limit` after `since`. Raises InvalidRequest."""
    events = await list_all_stored_events(fsm, wanted, since=since)
    return events[:limit] if since is not None else events[-limit:]


async def list_all_stored_events(fsm: StateMachine, wanted: EventFilter, *, since: str | None) -> list[EventItem]:
    """Return all matching events that the node still stores, oldest first. Raises InvalidRequest."""
    feed = EventFeed(fsm, since=since, wanted=wanted, remembered=since is None)
    events: list[EventItem] = []
    while ready := feed.take_client_events():
        events += ready
        await trio.lowlevel.checkpoint()
    return events

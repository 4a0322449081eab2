"""API routes to list past cluster events, and to stream new ones as Server-Sent Events or over a WebSocket."""

from msgspec import Struct

from api.dispatch.call import Call
from api.dispatch.websocket_routes import SocketCall, SocketRoute
from api.events import websocket as event_socket
from api.events.feed import EventFeed, EventFilter, EventItem, list_all_stored_events
from api.events.sse import EventStreamBody
from api.http.leader_contact import require_leader_contact
from api.http.parameter import Kind, Parameter
from api.http.responses import Response, StreamedResponse
from api.resources.listing import DEFAULT_LIMIT, MAX_LIMIT, Pagination
from api.resources.route import Route
from consensus.authorization.access import READ_LOGS, Access

PARAMETERS = (
    Parameter("types", description="event types, separated by commas"),
    Parameter("resources", description="resources, separated by commas, such as app/web or app/shop/web"),
    Parameter("since", description="the id of the last event that you have"),
)


class EventsAnswer(Struct, frozen=True):
    """Stored events, oldest first.

    By default these are the newest events. With `since`, they are the events that directly follow that ID, so that a
    client that continues from the last id of each response misses none. An event of type `gap` replaces events that are
    no longer stored.
    """

    events: list[EventItem]
    total: int
    pagination: Pagination


async def list_events(call: Call) -> Response:
    """List past events."""
    query = call.query
    wanted = EventFilter.from_query_parameters(
        call.state,
        call.reach,
        query.parse_comma_list("types"),
        query.parse_comma_list("resources"),
        call.identity.get_allowed_namespaces(READ_LOGS),
    )
    since = query.text("since")
    limit = query.integer("limit", least=1, most=MAX_LIMIT) or DEFAULT_LIMIT
    offset = query.integer("offset")
    events = await list_all_stored_events(call.deps.replica, wanted, since=since)
    total = len(events)
    if offset is None:
        offset = 0 if since is not None else max(0, total - limit)
    pagination = Pagination(
        total=total,
        limit=limit,
        offset=offset,
        next_offset=offset + limit if offset + limit < total else None,
        prev_offset=max(0, offset - limit) if offset > 0 else None,
    )
    return Response(EventsAnswer(events[offset : offset + limit], total, pagination))


async def stream_events(call: Call) -> StreamedResponse:
    """Stream events as they happen."""
    wanted = EventFilter.from_query_parameters(
        call.state,
        call.reach,
        call.query.parse_comma_list("types"),
        call.query.parse_comma_list("resources"),
        call.identity.get_allowed_namespaces(READ_LOGS),
    )
    require_leader_contact(call.deps.cluster)
    # A browser reconnects with its first URL, so the header is the newer position.
    since = call.headers.get("last-event-id") or call.query.text("since")
    feed = EventFeed(call.deps.replica, since=since, wanted=wanted, still_allowed=call.still_allowed)
    return StreamedResponse(
        EventStreamBody(
            feed,
            call.services.closing,
            call.deps.cluster,
            heartbeat_s=call.deps.settings.heartbeat_s,
            still_allowed=call.still_allowed,
        ),
        "text/event-stream; charset=utf-8",
    )


async def event_websocket(call: SocketCall) -> None:
    """Stream events as they happen, one JSON message each. The schema KnownEvent lists their types."""
    query, deps = call.query, call.services.deps
    wanted = EventFilter.from_query_parameters(
        deps.replica.state,
        call.reach,
        query.parse_comma_list("types"),
        query.parse_comma_list("resources"),
        call.identity.get_allowed_namespaces(READ_LOGS),
    )
    require_leader_contact(deps.cluster)
    since = call.headers.get("last-event-id") or query.text("since")
    feed = EventFeed(deps.replica, since=since, wanted=wanted, still_allowed=call.still_allowed)
    await call.socket.accept()
    await event_socket.stream_events(
        call.socket,
        feed,
        call.services.closing,
        deps.cluster,
        heartbeat_s=deps.settings.heartbeat_s,
        still_allowed=call.still_allowed,
        frames=call.services.frames,
        send_raw=call.send_raw,
    )


ROUTES = (
    Route(
        method="GET",
        path="/events",
        access=Access.VIEW,
        permission="events:read",
        handler=list_events,
        parameters=(
            *PARAMETERS,
            Parameter("limit", Kind.INTEGER, f"the number of events to return, 1 to {MAX_LIMIT}"),
            Parameter("offset", Kind.INTEGER, "the number of events to skip, from the oldest"),
        ),
        answer=EventsAnswer,
        sifted=True,
    ),
    Route(
        method="GET",
        path="/stream/events",
        access=Access.VIEW,
        permission="events:read",
        handler=stream_events,
        parameters=PARAMETERS,
        media_type="text/event-stream",
        sifted=True,
    ),
)
SOCKETS = (
    SocketRoute(
        path="/ws",
        access=Access.VIEW,
        permission="events:read",
        handler=event_websocket,
        parameters=PARAMETERS,
        sifted=True,
    ),
)

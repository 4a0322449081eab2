"""GraphQL fields for singletons (the cluster, its health, the overlay network), node images, and events."""

from __future__ import annotations

from typing import Any

from graphql import (
    GraphQLArgument,
    GraphQLField,
    GraphQLInt,
    GraphQLList,
    GraphQLNonNull,
    GraphQLObjectType,
    GraphQLString,
)

from api.events.feed import EventItem
from api.graphql.context import EventQuery, Info, api_errors, context_of
from api.graphql.types import Json, Types
from api.http.errors import ApiError, InvalidRequest
from api.resources.listing import DEFAULT_LIMIT, MAX_LIMIT
from api.resources.node_names import resolve_node
from api.routes.cluster import ClusterAnswer
from api.routes.health import COUNTED, HealthAnswer, health_answer
from api.routes.images import ImageItem
from api.views.health_counts import HealthCounts
from api.views.node import SEE_CONTAINERS
from api.views.overlay import OverlayView, overlay_view
from api.views.reboot import RebootState, make_reboot_state
from consensus.rights.access import Access, Need

SEE_CLUSTER = Need(Access.VIEW, "cluster:read")
SEE_EVENTS = Need(Access.VIEW, "events:read")
SEE_IMAGES = Need(Access.VIEW, "images:read")
SEE_NODES = Need(Access.VIEW, "nodes:read")
_TEXTS = GraphQLList(GraphQLNonNull(GraphQLString))
_ABOUT_EVENTS = {
    "types": GraphQLArgument(_TEXTS),
    "resources": GraphQLArgument(_TEXTS),
    "since": GraphQLArgument(GraphQLString, description="the id of the last event that you have"),
}


def event_type() -> GraphQLObjectType:
    return GraphQLObjectType(
        "Event",
        {
            "id": GraphQLField(GraphQLNonNull(GraphQLString)),
            "type": GraphQLField(GraphQLNonNull(GraphQLString)),
            "data": GraphQLField(GraphQLNonNull(Json)),
        },
    )


def query_fields(types: Types, event: GraphQLObjectType) -> dict[str, GraphQLField]:
    events = GraphQLField(
        GraphQLNonNull(GraphQLList(GraphQLNonNull(event))),
        args={**_ABOUT_EVENTS, "limit": GraphQLArgument(GraphQLInt)},
        resolve=_events,
        description="Stored events, oldest first: the newest ones, or with `since` those that follow it.",
    )
    images = GraphQLField(
        types.of(list[ImageItem]),
        args={"node": GraphQLArgument(GraphQLString, description="only the images on this node")},
        resolve=_images,
    )
    return {
        "images": images,
        "cluster": GraphQLField(types.struct(ClusterAnswer), resolve=_cluster),
        "health": GraphQLField(GraphQLNonNull(types.struct(HealthAnswer, "ClusterHealth")), resolve=_health),
        "overlay": GraphQLField(GraphQLNonNull(types.struct(OverlayView)), resolve=_overlay),
        "reboot_status": GraphQLField(GraphQLNonNull(types.struct(RebootState)), resolve=_reboot),
        "events": events,
    }


def subscription(event: GraphQLObjectType) -> GraphQLObjectType:
    events = GraphQLField(GraphQLNonNull(event), args=_ABOUT_EVENTS, resolve=lambda root, info, **_: root)
    return GraphQLObjectType("Subscription", {"events": events})


def _cluster(root: Any, info: Info) -> ClusterAnswer | None:
    context = context_of(info)
    with api_errors():
        context.identity.authorise(SEE_CLUSTER)
    return context.cluster_answer


def _health(root: Any, info: Info) -> HealthAnswer:
    context = context_of(info)
    # Queries run in worker threads, so they cannot share the REST route's `HealthCounts`.
    return health_answer(context.state, context.cluster, context.identity.reach(COUNTED), HealthCounts())


def _overlay(root: Any, info: Info) -> OverlayView:
    context = context_of(info)
    with api_errors():
        context.identity.authorise(SEE_CLUSTER)
    return overlay_view(context.state, context.members)


def _reboot(root: Any, info: Info) -> RebootState:
    context = context_of(info)
    with api_errors():
        context.identity.authorise(SEE_NODES)
    return make_reboot_state(context.state, context.identity.reach(SEE_CONTAINERS))


def _images(root: Any, info: Info, node: str | None = None) -> list[ImageItem]:
    """Resolve the images on nodes.

    The query's first pass only records the argument and returns []. The images are fetched before the second pass.
    """
    context = context_of(info)
    with api_errors():
        context.identity.authorise(SEE_IMAGES)
        node = node and resolve_node(context.state, context.identity, node)
        images = context.images.get(node)
        if isinstance(images, ApiError):
            raise images
    if images is None:
        context.wanted_images[node] = None
        return []
    return images


def _events(root: Any, info: Info, **given: Any) -> list[EventItem]:
    """Resolve stored events.

    The query's first pass only records the arguments and returns []. The events are read before the second pass. A
    resolver in a worker thread cannot read the history itself, because it may change concurrently.
    """
    context = context_of(info)
    with api_errors():
        context.identity.authorise(SEE_EVENTS)
        limit = given.get("limit")
        if limit is not None and not 1 <= limit <= MAX_LIMIT:
            raise InvalidRequest(f"limit: expected an integer, 1 to {MAX_LIMIT}, got {limit}")
        query = EventQuery(
            types=tuple(given.get("types") or ()),
            resources=tuple(given.get("resources") or ()),
            since=given.get("since"),
            limit=limit or DEFAULT_LIMIT,
        )
        events = context.events.get(query)
        if isinstance(events, InvalidRequest):
            raise events
    if events is None:
        context.wanted_events[query] = None
        return []
    return events

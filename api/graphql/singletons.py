"""GraphQL fields for singletons (the cluster, its health, the overlay network), node images, and events."""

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
from api.graphql.context import EventQuery, Info, convert_api_errors, get_context
from api.graphql.types import Json, TypeRegistry
from api.http.errors import ApiError, InvalidRequest
from api.resources.listing import DEFAULT_LIMIT, MAX_LIMIT
from api.resources.node_names import resolve_node_id
from api.routes.cluster import ClusterAnswer
from api.routes.health import HEALTH_COUNT_PERMISSION, HealthAnswer, describe_health
from api.routes.images import ImageItem
from api.views.health_counts import HealthCounts
from api.views.node import VIEW_CONTAINERS
from api.views.overlay import OverlayView, make_overlay_view
from api.views.reboot import RebootState, make_reboot_state_view
from consensus.authorization.access import Access, RequiredPermission

VIEW_CLUSTER = RequiredPermission(Access.VIEW, "cluster:read")
VIEW_EVENTS = RequiredPermission(Access.VIEW, "events:read")
VIEW_IMAGES = RequiredPermission(Access.VIEW, "images:read")
VIEW_NODES = RequiredPermission(Access.VIEW, "nodes:read")
_TEXTS = GraphQLList(GraphQLNonNull(GraphQLString))
_EVENT_ARGUMENTS = {
    "types": GraphQLArgument(_TEXTS),
    "resources": GraphQLArgument(_TEXTS),
    "since": GraphQLArgument(GraphQLString, description="the id of the last event that you have"),
}


def make_event_type() -> GraphQLObjectType:
    return GraphQLObjectType(
        "Event",
        {
            "id": GraphQLField(GraphQLNonNull(GraphQLString)),
            "type": GraphQLField(GraphQLNonNull(GraphQLString)),
            "data": GraphQLField(GraphQLNonNull(Json)),
        },
    )


def make_singleton_query_fields(types: TypeRegistry, event: GraphQLObjectType) -> dict[str, GraphQLField]:
    events = GraphQLField(
        GraphQLNonNull(GraphQLList(GraphQLNonNull(event))),
        args={**_EVENT_ARGUMENTS, "limit": GraphQLArgument(GraphQLInt)},
        resolve=_resolve_events,
        description="Stored events, oldest first: the newest ones, or with `since` those that follow it.",
    )
    images = GraphQLField(
        types.get_output_type(list[ImageItem]),
        args={"node": GraphQLArgument(GraphQLString, description="only the images on this node")},
        resolve=_resolve_images,
    )
    return {
        "images": images,
        "cluster": GraphQLField(types.get_struct_type(ClusterAnswer), resolve=_resolve_cluster),
        "health": GraphQLField(
            GraphQLNonNull(types.get_struct_type(HealthAnswer, "ClusterHealth")), resolve=_resolve_health
        ),
        "overlay": GraphQLField(GraphQLNonNull(types.get_struct_type(OverlayView)), resolve=_resolve_overlay_network),
        "reboot_status": GraphQLField(
            GraphQLNonNull(types.get_struct_type(RebootState)), resolve=_resolve_reboot_status
        ),
        "events": events,
    }


def make_subscription_type(event: GraphQLObjectType) -> GraphQLObjectType:
    events = GraphQLField(GraphQLNonNull(event), args=_EVENT_ARGUMENTS, resolve=lambda root, info, **_: root)
    return GraphQLObjectType("Subscription", {"events": events})


def _resolve_cluster(root: Any, info: Info) -> ClusterAnswer | None:
    context = get_context(info)
    with convert_api_errors():
        context.identity.authorise(VIEW_CLUSTER)
    return context.cluster_answer


def _resolve_health(root: Any, info: Info) -> HealthAnswer:
    context = get_context(info)
    # Queries run in worker threads, so they cannot share the REST route's `HealthCounts`.
    return describe_health(
        context.state, context.cluster, context.identity.get_allowed_namespaces(HEALTH_COUNT_PERMISSION), HealthCounts()
    )


def _resolve_overlay_network(root: Any, info: Info) -> OverlayView:
    context = get_context(info)
    with convert_api_errors():
        context.identity.authorise(VIEW_CLUSTER)
    return make_overlay_view(context.state, context.members)


def _resolve_reboot_status(root: Any, info: Info) -> RebootState:
    context = get_context(info)
    with convert_api_errors():
        context.identity.authorise(VIEW_NODES)
    return make_reboot_state_view(context.state, context.identity.get_allowed_namespaces(VIEW_CONTAINERS))


def _resolve_images(root: Any, info: Info, node: str | None = None) -> list[ImageItem]:
    """Resolve the images on nodes.

    The query's first pass only records the argument and returns []. The images are fetched before the second pass.
    """
    context = get_context(info)
    with convert_api_errors():
        context.identity.authorise(VIEW_IMAGES)
        node = node and resolve_node_id(context.state, context.identity, node)
        images = context.images.get(node)
        if isinstance(images, ApiError):
            raise images
    if images is None:
        context.wanted_images[node] = None
        return []
    return images


def _resolve_events(root: Any, info: Info, **given: Any) -> list[EventItem]:
    """Resolve stored events.

    The query's first pass only records the arguments and returns []. The events are read before the second pass. A
    resolver in a worker thread cannot read the history itself, because it may change concurrently.
    """
    context = get_context(info)
    with convert_api_errors():
        context.identity.authorise(VIEW_EVENTS)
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

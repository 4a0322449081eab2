"""Builds the generic API routes that list the objects of a resource type (a `ResourceType`) and get a single object.

The routes require the resource type's permission, as its GraphQL fields do. `operation` is the OpenAPI operation id,
such as ``apps.list_apps``, from which the generated clients name their methods.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any

from msgspec import Struct

from api.dispatch.call import Call
from api.http.errors import NotFound
from api.http.responses import Response
from api.resources.listing import ListRequest
from api.resources.mirror_status import LIST_TIMEOUT_S
from api.resources.ordered_keys import OrderedKeys
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from consensus.model.namespace import qualify_name
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.store.state import State
from consensus.store.tables import TABLES, find_namespace, list_keys_by_name


def make_list_route(
    noun: ResourceType, path: str, operation: str, description: str, *, of_state: bool = False
) -> Route[Call]:
    """Build the route that lists a resource type's objects, with filtering and pagination."""

    async def list_rows(call: Call) -> Response:
        context = call.read_context
        page = await make_resource_list_page(call, noun, context, partial(noun.item, context))
        if await context.fetch_live_statuses(LIST_TIMEOUT_S):
            page = await make_resource_list_page(call, noun, context, partial(noun.item, context))
        return page

    return _make_route(noun, list_rows, operation, description, path=path, listing=noun.listing, of_state=of_state)


async def make_resource_list_page(
    call: Call, noun: ResourceType, context: ReadContext, show: Callable[[str], Struct]
) -> Response:
    """Return the page of a resource type's list that the query selects. `show` converts a key to a list item.

    Rows outside the page are converted only if the query sorts, or filters on something other than the namespace.
    """
    state, table = context.state, TABLES.get(noun.table)
    if table is None or table.namespace is None or noun.order is not None or noun.visible is not None:
        return await call.paginate([key for key in noun.keys(state) if noun.is_row_visible(context, key)], show)
    request, namespaces = call.parse_list_options(), call.reach.namespaces
    for name in request.list_filter_values("namespace"):
        namespaces = frozenset({name} if namespaces is None else {name} & namespaces)
    if (found := _find_keys_by_index(state, noun, request, namespaces)) is not None:
        own = (key for key in found if namespaces is None or find_namespace(state, table.name, key) in namespaces)
        keys: Sequence[str] = noun.sort_keys(state, own)
    else:
        if table.name not in call.services.orders:
            call.services.orders[table.name] = OrderedKeys(table.name, noun.rank)
        keys = call.services.orders[table.name].list_sorted_keys(state, namespaces)
    return await call.paginate_without_permission_check(keys, show, request.drop_filters("namespace"))


def _find_keys_by_index(
    state: State, noun: ResourceType, request: ListRequest, namespaces: frozenset[str] | None
) -> Iterable[str] | None:
    """Use an index to return a superset of the keys that pass the filters, or None if no filter has an index."""
    for name in request.list_filter_values("name") if noun.table in NAMED_TABLES else ():
        if namespaces is None:
            return list_keys_by_name(state, noun.table, name)
        keys = {name, *(qualify_name(namespace, name) for namespace in namespaces)}
        return filter(getattr(state, noun.table).__contains__, keys)
    for field, find in noun.finders.items():
        for value in request.list_filter_values(field):
            if isinstance(value, str):
                return find(state, value)
    return None


def make_detail_route(
    noun: ResourceType, path: str, subject: RouteTargetRow, operation: str, description: str, *, of_state: bool = False
) -> Route[Call]:
    """Build the route that returns the details of the object named in the path, or raises `NotFound`."""

    async def get_row(call: Call) -> Response:
        context, key = call.read_context, call.path[subject.variable]
        if not noun.exists(context.state, key):
            raise NotFound(f"there is no {noun.display_name} {key!r}")
        details = noun.make_detail_view(context, key)
        return Response(noun.make_detail_view(context, key) if await context.fetch_live_statuses() else details)

    return _make_route(
        noun, get_row, operation, description, path=path, answer=noun.detail_type, subject=subject, of_state=of_state
    )


def _make_route(
    noun: ResourceType, handler: Callable[[Call], Awaitable[Response]], operation: str, description: str, **more: Any
) -> Route[Call]:
    # The OpenAPI document and the clients are generated from these attributes of handlers.
    module, _, handler.__name__ = operation.partition(".")
    handler.__module__, handler.__doc__ = f"api.routes.{module}", description
    return Route(method="GET", access=noun.access, permission=noun.permission, handler=handler, **more)

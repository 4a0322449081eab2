"""API routes to list, create and delete priority classes, which set the order in which apps are scheduled."""

from msgspec import Struct

from api.dispatch.call import Call
from api.dispatch.resource_routes import make_list_route
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import Access
from consensus.commands import CreatePriorityClass, DeletePriorityClass
from consensus.model.priority import BUILT_IN, PriorityClass
from consensus.store.state import State


class PriorityClassItem(Struct, frozen=True):
    """A priority class. The scheduler places apps with a higher `value` first.

    Attributes:
        built_in: whether the class is predefined and cannot be deleted.
    """

    name: str
    value: int
    description: str
    built_in: bool


def make_priority_class_item(known: PriorityClass) -> PriorityClassItem:
    return PriorityClassItem(known.name, known.value, known.description, known.name in BUILT_IN)


def list_classes_by_value(state: State) -> list[PriorityClass]:
    """Return all priority classes, highest value first."""
    return sorted(state.map_priority_classes().values(), key=lambda known: (-known.value, known.name))


PRIORITY_CLASS = ResourceType(
    name="PriorityClass",
    plural="priority_classes",
    permission="cluster:read",
    has=lambda state, key: key in state.map_priority_classes(),
    order=lambda state: [known.name for known in list_classes_by_value(state)],
    item=lambda context, key: make_priority_class_item(BUILT_IN.get(key) or context.state.priority_classes[key]),
    listing=ListEndpointSpec("priority_classes", PriorityClassItem),
)


async def create(call: Call) -> Response:
    """Create a priority class."""
    body = await call.decode_body(PriorityClass)
    await call.propose(CreatePriorityClass(body))
    return Response(Message(name=body.name, message="Priority class created successfully"), status=201)


async def delete(call: Call) -> Response:
    """Delete a priority class that is not built in."""
    name = call.path["name"]
    await call.propose(DeletePriorityClass(name))
    return Response(Message(name=name, message="Priority class deleted successfully"))


ROUTES = (
    make_list_route(
        PRIORITY_CLASS,
        "/priority-classes",
        "priority_classes.list_classes",
        "List the priority classes, highest value first.",
    ),
    Route(
        method="POST",
        path="/priority-classes",
        access=Access.OPERATE,
        permission="cluster:update",
        handler=create,
        body=PriorityClass,
        answer=Message,
        status=201,
    ),
    Route(
        method="DELETE",
        path="/priority-classes/{name}",
        access=Access.OPERATE,
        permission="cluster:update",
        handler=delete,
        answer=Message,
        subject=RouteTargetRow("priority_classes", "name"),
    ),
)
RESOURCE_TYPES = (PRIORITY_CLASS,)

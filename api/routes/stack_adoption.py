"""The API route that inspects a running Docker Compose project before a client adopts it as a stack."""

from api.dispatch.call import Call
from api.http.parameter import Kind, Parameter
from api.http.responses import Response
from api.resources.route import Route
from api.routes.stacks import parse_stack_name
from api.stacks.adoption.messages import AdoptionInputs
from consensus.authorization.access import CHANGE_NODES, VIEW_ENV
lazy from api.stacks.adoption.planner import describe_adoption_inputs


async def get_stack_adoption(call: Call) -> Response:
    """Get the shared folders and the images of the compose project that the stack would adopt."""
    name = parse_stack_name(call.path["stack_name"])
    call.identity.authorise_in_namespace(VIEW_ENV, name)
    services = call.query.parse_comma_list("services")
    return Response(await describe_adoption_inputs(call, name, call.query.text("directory") or "", services))


ROUTES = (
    Route(
        method="GET",
        path="/stacks/{stack_name}/adoption",
        access=CHANGE_NODES.access,
        permission=CHANGE_NODES.permission,
        handler=get_stack_adoption,
        parameters=(
            Parameter("directory", Kind.STRING, "the project's directory, which tells apart projects of one name"),
            Parameter("services", Kind.STRING, "the services of its files, separated by commas"),
        ),
        answer=AdoptionInputs,
    ),
)

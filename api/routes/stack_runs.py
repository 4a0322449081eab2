"""The API route that prepares a one-off container of a Compose service, like `docker compose run`."""

from api.dispatch.call import Call
from api.http.responses import Response
from api.resources.route import Route
from api.routes.stacks import parse_stack_name
from api.stacks.one_off_container import OneOffAnswer, OneOffBody, prepare_one_off_container
from api.stacks.source.stored_variables import list_secret_variables
from consensus.authorization.access import VIEW_ENV, Access


async def prepare_run(call: Call) -> Response:
    """Prepare a one-off container of a service from a compose project, as `docker compose run` does.

    The services that it depends on are created, updated or started. The deployed service itself, the stack's stored
    files and its history are unchanged. The stack need not exist yet.
    """
    body = await call.decode_body(OneOffBody)
    name = parse_stack_name(call.path["stack_name"])
    call.identity.authorise_in_namespace(VIEW_ENV, name)
    return Response(await prepare_one_off_container(call, name, body, list_secret_variables(call, name)))


ROUTES = (
    Route(
        method="POST",
        path="/stacks/{stack_name}/prepare-run",
        access=Access.SELF,
        handler=prepare_run,
        body=OneOffBody,
        answer=OneOffAnswer,
        batchable=False,
        replicated=False,
    ),
)

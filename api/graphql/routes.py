"""The HTTP and WebSocket routes for GraphQL. graphql-core is slow to import, so it loads on the first query."""

from typing import Any

from msgspec import Struct

from api.dispatch.call import Call
from api.dispatch.websocket_routes import SocketCall, SocketRoute
from api.http.errors import InvalidRequest
from api.http.responses import JSON, RawResponse, encode
from api.resources.route import Route
from consensus.authorization.access import Access, RequiredPermission
lazy from api.graphql.execution import AnswerTooLarge, Rejected, Request, execute, parse_and_validate
lazy from api.graphql.socket import PROTOCOL, GraphQLSession


class GraphQLBody(Struct, frozen=True):
    """The body of a GraphQL request over HTTP."""

    query: str
    variables: dict[str, Any] | None = None
    operationName: str | None = None
    extensions: dict[str, Any] | None = None


class GraphQLProblem(Struct, frozen=True):
    message: str


class GraphQLRefusal(Struct, frozen=True):
    """The errors of an invalid query, which was not executed."""

    errors: list[GraphQLProblem]


class GraphQLAnswer(Struct, frozen=True):
    """The result of a query. It may contain `errors` in addition to `data`."""

    data: dict[str, Any] | None


async def graphql(call: Call) -> RawResponse:
    """Execute a GraphQL query."""
    body = await call.decode_body(GraphQLBody)
    try:
        prepared = parse_and_validate(Request(body.query, body.variables, body.operationName))
        if prepared.is_subscription:
            raise InvalidRequest("subscriptions need a WebSocket at this path (protocol graphql-transport-ws)")
    except Rejected as rejected:
        return RawResponse(encode({"errors": [error.formatted for error in rejected.errors]}), JSON, status=400)
    result = await execute(prepared, call.deps, call.identity, call.state)
    is_refused = any(isinstance(error, AnswerTooLarge) for error in result.errors or ())
    return RawResponse(encode(result.formatted), JSON, status=400 if is_refused else 200)


async def graphql_socket(call: SocketCall) -> None:
    """Run GraphQL queries and subscriptions, with the subprotocol graphql-transport-ws."""
    protocols = call.headers.get("sec-websocket-protocol", "").split(",")
    if PROTOCOL not in map(str.strip, protocols):
        raise InvalidRequest(f"header Sec-WebSocket-Protocol: expected {PROTOCOL}")
    await call.socket.accept(subprotocol=PROTOCOL)
    services = call.services
    conversation = GraphQLSession(
        call.socket,
        services.deps,
        call.identity,
        services.closing,
        still_allowed=call.still_allowed,
        read_state=lambda: services.filter_state(
            services.deps.replica.state, call.identity, RequiredPermission(Access.SELF, "")
        ),
    )
    await conversation.run()


ROUTES = (
    Route(
        method="POST",
        path="/graphql",
        access=Access.SELF,
        handler=graphql,
        body=GraphQLBody,
        answer=GraphQLAnswer,
        other_answers=((400, GraphQLRefusal),),
        enveloped=False,
        batchable=False,
        replicated=False,
    ),
)
SOCKETS = (
    SocketRoute(path="/graphql", access=Access.VIEW, permission="events:read", handler=graphql_socket, sifted=True),
)

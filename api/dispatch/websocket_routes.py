"""Defines WebSocket routes, and authenticates and authorises a WebSocket before it is accepted."""

import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, cast

from msgspec import Struct
lazy from quart.wrappers import Websocket

from api.admission.pipeline_run_limits import authorise_pipeline_run_request
from api.auth.authenticator import parse_bearer
from api.auth.identity import Identity
from api.auth.rate_limits import EXEMPT_USER_AGENT
from api.dispatch.call import SharedApiServices
from api.dispatch.dispatcher import Caller, Dispatcher, authorise
from api.http.hypercorn_fixes.early_responses import SEND_RAW
from api.http.parameter import NAMESPACE, Parameter
from api.http.query import Query
from api.resources.name_resolution import NameResolver
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import Access, RequiredPermission
from consensus.authorization.namespace_scope import NamespaceScope
from runtime.preloading import preload

TOKEN = Parameter("token", description="a token or an API key, for clients that cannot set an Authorization header")

type _Websocket = Websocket
"""An alias is evaluated on demand. A Struct evaluates its annotations at once, which would import Quart."""


class SocketCall(Struct, frozen=True, kw_only=True):
    """An authorised WebSocket request, which the handler has not accepted yet.

    Attributes:
        path: the path variables, with resource names replaced by the keys of their rows.
        headers: the request headers, by lowercase name.
        reach: the namespaces in which the client may perform the operation.
        still_allowed: returns whether the credentials are still valid and grant as much as before.
    """

    services: SharedApiServices
    socket: _Websocket
    path: Mapping[str, str]
    query: Query
    headers: Mapping[str, str]
    identity: Identity
    reach: NamespaceScope
    address: str
    still_allowed: Callable[[], bool]

    @property
    def send_raw(self) -> Callable[[bytes], Awaitable[None]] | None:
        """A function that writes pre-encoded frames, or None if the server does not support that, as in tests."""
        state = cast("dict[str, Any]", self.socket.scope.get("state") or {})
        send: Callable[[bytes], Awaitable[None]] | None = state.get(SEND_RAW)
        return send


class SocketRoute(Struct, frozen=True, kw_only=True):
    """The route of a WebSocket.

    Attributes:
        path: the path relative to ``/api``.
        place: the row whose namespace determines the permission.

    The other attributes are as in `api.resources.route.Route`.
    """

    path: str
    access: Access
    permission: str
    handler: Callable[[SocketCall], Awaitable[None]]
    parameters: tuple[Parameter, ...] = ()
    place: RouteTargetRow | None = None
    sifted: bool = False

    @property
    def name(self) -> str:
        return f"WS {self.path}"

    @property
    def required_permission(self) -> RequiredPermission:
        return RequiredPermission(self.access, self.permission)

    @property
    def url_rule(self) -> str:
        return "/api" + re.sub(r"\{(\w+)\}", r"<\1>", self.path)


async def serve_socket(
    dispatcher: Dispatcher, route: SocketRoute, websocket: Websocket, caller: Caller, path: Mapping[str, str]
) -> None:
    """Authenticate and authorise a WebSocket, and run the handler of `route`. Raises ApiError."""
    services = dispatcher.services
    address = caller.address
    dispatcher.require_usable_state()
    await services.catch_up.catch_up_best_effort()
    query = Query(websocket.args.items(multi=True))
    query.reject_unknown_parameters((*route.parameters, NAMESPACE, TOKEN))
    authorization = websocket.headers.get("Authorization")
    token = query.text("token") or parse_bearer(authorization)
    if token is not None:
        identity = await services.authenticator.identify_token_with_catch_up(token)
    else:
        identity = await services.authenticator.identify(authorization, address)
    authorise_pipeline_run_request(identity, route.name)
    if websocket.headers.get("User-Agent") == EXEMPT_USER_AGENT:
        # `port-forward` opens a WebSocket for each connection.
        dispatcher.switch_to_own_client_rate_limit(caller, "WebSockets")
    else:
        dispatcher.charge_user_rate_limit(caller, identity, "WebSockets")
    # The audit log gets the path without the query, which may contain the token.
    target = websocket.path.removeprefix("/api")
    names = NameResolver(identity, route.required_permission, query.text(NAMESPACE.name))
    variables, reach = authorise(services, names, route, path=path, target=target, address=address)
    headers = {name.lower(): value for name, value in websocket.headers.items()}
    await preload(route.handler)
    await route.handler(
        SocketCall(
            services=services,
            socket=websocket,
            path=variables,
            query=query,
            headers=headers,
            identity=identity,
            reach=reach,
            address=address,
            still_allowed=services.authenticator.watch(identity, token, route.required_permission),
        )
    )

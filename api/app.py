"""The API's ASGI application, which routes each request and adds the headers common to all responses."""

from collections.abc import Iterable, Mapping, Set
from functools import cache, cached_property, partial
from typing import Any

from werkzeug.routing import Map, MapAdapter
lazy from quart.typing import TestClientProtocol

from api.auth import pipeline_run_tokens
from api.auth.audit_journal import AuditJournal
from api.auth.authenticator import Authenticator, parse_bearer
from api.auth.rate_limits import RateLimits
from api.catalog import get_route_table, list_websocket_routes
from api.deps import Deps
from api.dispatch.background import BackgroundTasks
from api.dispatch.call import Call, SharedApiServices
from api.dispatch.dispatcher import Caller, Dispatcher
from api.dispatch.response_store import ResponseStore
from api.dispatch.websocket_routes import SocketRoute
from api.events.frames import FrameCache
from api.http import cors
from api.http.connection import HttpConnection
from api.http.errors import AuthenticationFailed, PermissionDenied, to_api_error
from api.http.match_only_rule import MatchOnlyRule
from api.http.proxies import came_from_pipeline_run, find_client_address, is_sent_in_cleartext
from api.http.request import Request
from api.http.responses import Reply, make_error_reply
from api.http.shutdown_signal import ShutdownSignal
from api.resources.identity_cache import SourceIdentityCache
from api.resources.route import Route, RouteTable
from api.site import acme_challenges, install, logos, registry, static
from api.state_catch_up import StateCatchUp
from api.views.health_counts import HealthCounts
from consensus.replica.acme_challenges import PREFIX, AcmeChallengeResponder
from runtime.preloading import load
from runtime.registry.messages import RegistryRequest, RegistryResponse
lazy from api.socket_app import SocketApp

MAX_CACHED_RESPONSES = 64


class Api:
    """One node's API application.

    `journal.run`, `responses.run` and `background.run` must run alongside it; api/serve.py starts them.

    Quart handles only WebSockets (socket_app.py). HTTP requests bypass it (http/connection.py), because its contexts,
    hooks, signals and tasks, which this API does not use, would take half the time of a small response.
    """

    def __init__(self, deps: Deps, table: RouteTable[Call], socket_routes: Iterable[SocketRoute]) -> None:
        self.closing = ShutdownSignal()
        self.journal = AuditJournal(deps)
        self.responses = ResponseStore(deps)
        self.background = BackgroundTasks(deps.contain)
        self.routes = table.routes
        self._table = table
        self._deps = deps
        self._settings = deps.settings
        self._probes = RouteTable(route for route in self.routes if route.probe)
        catch_up = StateCatchUp(deps)
        services = SharedApiServices(
            deps=deps,
            table=table,
            authenticator=Authenticator(deps, self.journal, catch_up),
            closing=self.closing,
            journal=self.journal,
            responses=self.responses,
            catch_up=catch_up,
            background=self.background,
            limits=RateLimits(deps.settings),
            frames=FrameCache(),
            items=SourceIdentityCache(),
            health=HealthCounts(),
            filtered_states=SourceIdentityCache(one_source=True),
            answers=SourceIdentityCache(most=MAX_CACHED_RESPONSES, one_source=True),
        )
        self.dispatcher = Dispatcher(services)
        self._by_name = {route.name: route for route in self.routes}
        self._paths = build_url_matcher(table)
        self._dashboard = static.LazyStaticFiles(deps.static)
        self._manual = static.LazyStaticFiles(deps.manual)
        self._installer = deps.installer
        self._challenges = AcmeChallengeResponder(deps.replica)
        self._socket_routes = tuple(socket_routes)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Handle an HTTP request or a WebSocket. This is the ASGI entry point."""
        if scope["type"] == "http":
            await HttpConnection(self, scope)(receive, send)
            return
        await load(lambda: SocketApp)
        await self._sockets(scope, receive, send)

    @cached_property
    def _sockets(self) -> SocketApp:
        """The WebSocket application, created on first use because Quart, with Flask and Jinja, takes 5 MiB."""
        return SocketApp(self, self.dispatcher, self._socket_routes, self._admit_websocket)

    def test_client(self) -> TestClientProtocol:
        """Return Quart's client, which calls this API without a server."""
        return self._sockets.test_client()

    def find_body_limit_bytes(self, method: str, path: str) -> int | None:
        """Return the maximum body size for a request, or None for uploads, which are streamed and have no limit."""
        if registry.is_registry_path(path):
            return None
        match = self._table.find(method, path.removeprefix("/api"))
        if match is None:
            return self._settings.body_limit_bytes
        return None if match[0].upload else match[0].body_limit_bytes or self._settings.body_limit_bytes

    async def handle_request(self, request: Request) -> Reply:
        caller = Caller(find_client_address(request.scope, self._settings.trusted_proxies))
        try:
            reply = await self._route_request(request, caller)
        except (Exception, BaseExceptionGroup) as error:
            reply = make_error_reply(to_api_error(error))
        return self._add_headers(reply, request, caller)

    async def serve_registry(self, request: RegistryRequest, address: str) -> RegistryResponse:
        """Handle a user's image registry request that arrived through another server, such as the loopback listener."""
        return await registry.serve_registry_request(self.dispatcher, request, Caller(address))

    def _add_headers(self, reply: Reply, request: Request, caller: Caller | None) -> Reply:
        for name, value in self.dispatcher.make_common_reply_headers(caller).items():
            reply.headers.setdefault(name, value)
        origin = request.headers.get("origin")
        cors.add_cors_headers(reply.headers, origin, self._list_allowed_origins(origin, request.scope))
        return reply

    def _list_allowed_origins(self, origin: str | None, scope: Mapping[str, Any]) -> Set[str]:
        """Return the CORS origins that may use this API: the configured ones, and other nodes' dashboards.

        Other nodes' dashboards are allowed so that their open pages can fail over when their node stops. If no origins
        are configured, the result is empty for requests that need no CORS permission.
        """
        configured = self._settings.cors_origins
        if origin is None or origin in configured:
            return configured
        return configured | {origin} if cors.is_node_origin(origin, self._deps.replica.state, scope) else configured

    async def _route_request(self, request: Request, caller: Caller) -> Reply:
        if request.path.startswith(PREFIX):
            # ACME servers use plain HTTP, and the response is not secret.
            return await acme_challenges.serve_acme_challenge(self._challenges, request)
        self._require_tls(request.scope)
        if registry.is_registry_path(request.path):
            return await registry.serve_registry_http(self.dispatcher, request, caller)
        is_probe = self._probes.find("GET", request.path.removeprefix("/api")) is not None
        if not (is_probe or request.path.startswith("/api/")):
            files = await (self._manual if request.path.startswith("/docs") else self._dashboard).load()
            file = static.serve_static_file(files, request, partial(self._list_member_origins, request.scope))
            file = file or await logos.serve_template_logo(self.dispatcher.services, request)
            if file is not None:
                return file
        origins = self._list_allowed_origins(request.headers.get("origin"), request.scope)
        permission = cors.handle_preflight(request.method, request.headers, origins)
        if permission is not None:
            return permission
        cost = 0 if is_probe or came_from_pipeline_run(request.scope) else 1
        self.dispatcher.charge_address_rate_limit(
            caller, "reads" if request.method in ("GET", "HEAD") else "writes", cost=cost
        )
        if request.path in (install.SCRIPT, install.PROGRAM):
            return await install.serve_installer(self._installer, request, self._settings.trusted_proxies)
        if request.path == install.PROGRESS:
            return await install.record_install_progress(self._deps, request, self._settings.trusted_proxies)
        return await self.dispatcher.dispatch(request, caller, *self._match_route(request))

    def is_run_token(self, authorization: str) -> bool:
        """Return whether an Authorization header holds a token that this daemon issued to a pipeline run."""
        try:
            pipeline_run_tokens.verify(parse_bearer(authorization) or "", self._deps.run_key)
        except AuthenticationFailed:
            return False
        return True

    def _require_tls(self, scope: Mapping[str, Any]) -> None:
        """Raise PermissionDenied for plain HTTP from another machine if the settings require TLS."""
        if self._settings.requires_tls and is_sent_in_cleartext(scope, self._settings.trusted_proxies):
            raise PermissionDenied("this node refuses plain HTTP from other machines (`tls: required`): use https://")

    def _list_member_origins(self, scope: Mapping[str, Any]) -> Iterable[str]:
        return sorted(cors.list_node_origins(self._deps.replica.state, scope))

    def _match_route(self, request: Request) -> tuple[Route[Call], Mapping[str, Any]]:
        """Return the request's route and path parameters. Raises werkzeug's NotFound or MethodNotAllowed."""
        name, path = self._paths.match(request.path, request.method)
        return self._by_name[name], path

    def _admit_websocket(self, scope: Mapping[str, Any], caller: Caller, origin: str | None, host: str | None) -> None:
        """Raise ApiError if a WebSocket must be rejected before its credentials are read."""
        self._require_tls(scope)
        self.dispatcher.charge_address_rate_limit(caller, "WebSockets")
        if not cors.may_open_websocket(
            origin, host, self._settings.cors_origins and self._list_allowed_origins(origin, scope)
        ):
            raise PermissionDenied(f"web pages of {origin} may not connect: the origin is not in --cors-origins")

    def reply_with_error(self, error: Exception, request: Request) -> Reply:
        """Build the response for an `error` that occurred after the handler of `request` had returned."""
        return self._add_headers(make_error_reply(to_api_error(error)), request, None)


@cache
def build_url_matcher(table: RouteTable[Call]) -> MapAdapter:
    """Return a URL matcher that maps a path and a method to a route's name."""
    paths = [MatchOnlyRule(route.rule, endpoint=route.name, methods=[route.method]) for route in table.routes]
    return Map(paths, strict_slashes=True, merge_slashes=False, redirect_defaults=False).bind("")


def create_app(deps: Deps) -> Api:
    """Create the trio ASGI application that serves the API, the dashboard, the manual and the installer.

    The API is under ``/api``.

    Raises:
        api.route.RouteTableError: a route is declared twice, or lacks a required access declaration.
    """
    return Api(deps, get_route_table(), list_websocket_routes())

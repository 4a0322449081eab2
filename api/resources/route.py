"""The declaration of an API route, and the route table, which rejects routes with incomplete access rules."""

import re
from collections.abc import Awaitable, Callable, Iterable
from functools import cache
from typing import Any

from msgspec import Struct

from api.http.parameter import Parameter
from api.http.responses import RawResponse, Response, StreamedResponse
from api.resources.listing import ListEndpointSpec
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import NAMESPACED, RESOURCES, VERBS, Access, RequiredPermission
from consensus.store.tables import NAMESPACED_TABLES

SELF_AUTHENTICATING_PATHS = ("/auth/login", "/auth/sso/start", "/auth/sso/finish", "/cicd/webhooks/{hook_id}")
"""Public routes that may make changes, because a password, code or signature in the request authenticates it."""


class Route[C](Struct, frozen=True, kw_only=True):
    """One API operation. `path` is relative to ``/api``, with ``{name}`` for its variables.

    `C` is the type of a handler's argument, `api.dispatch.call.Call`. A Call holds its Route, so this module cannot
    import it.

    Attributes:
        permission: the required ``resource:verb``; "" only if `access` is PUBLIC or SELF.
        parameters: the query parameters besides the common ones.
        body: the Struct that describes the request body, or None.
        answer: the type of `data` in the response; None for lists, and for responses without an envelope.
        other_answers: the status and `data` type of other responses: successes that depend on parameters, and errors
            with their own format.
        enveloped: False if the JSON is sent without the envelope.
        streams: the media types of the streams that the query can request instead.
        listing: set if the response is a list.
        subject: the row that the route operates on, to which the ETag and If-Match refer.
        owner: the row whose namespace determines the permission, if that is not the subject.
        sifted: whether the handler itself filters out everything outside the namespaces that the caller may access
            (`Call.reach`).
        of_state: whether the response is the same on every node. It may depend only on the State, the query, the
            caller's namespaces, and the caller's permission to view environment variables.
        counted: False if the request itself does not count toward the user's rate limit, because its operations do.
        probe: whether monitors and load balancers poll it, which exempts it from all rate limits.
        upload: whether the body is streamed in chunks (`Call.upload_chunks`) and may have any length.
        body_limit_bytes: the maximum body size. Defaults to the limit in the settings.
        batchable: False if it cannot be part of a batch.
        replicated: whether a change consists of exactly one Raft command, so that it can be part of an atomic batch.
    """

    method: str
    path: str
    access: Access
    handler: Callable[[C], Awaitable[Response | RawResponse | StreamedResponse]]
    permission: str = ""
    parameters: tuple[Parameter, ...] = ()
    body: Any = None
    answer: Any = None
    status: int = 200
    other_answers: tuple[tuple[int, Any], ...] = ()
    media_type: str = "application/json"
    enveloped: bool = True
    streams: tuple[str, ...] = ()
    listing: ListEndpointSpec | None = None
    subject: RouteTargetRow | None = None
    owner: RouteTargetRow | None = None
    sifted: bool = False
    of_state: bool = False
    counted: bool = True
    probe: bool = False
    upload: bool = False
    body_limit_bytes: int | None = None
    batchable: bool = True
    replicated: bool = True

    @property
    def required_permission(self) -> RequiredPermission:
        return RequiredPermission(self.access, self.permission)

    @property
    def place(self) -> RouteTargetRow | None:
        """The row whose namespace determines the permission.

        If None, the permission is checked for each row of the list or command.
        """
        subject = self.owner or self.subject
        return subject if subject is not None and subject.table in NAMESPACED_TABLES else None

    @property
    def takes_namespace_parameter(self) -> bool:
        """Whether the `namespace` parameter qualifies the request's names.

        In lists, it is a filter instead, if the items have that field.
        """
        return self.required_permission.resource in NAMESPACED and (self.place is not None or self.listing is None)

    @property
    def reads(self) -> bool:
        return self.method == "GET"

    @property
    def supports_field_selection(self) -> bool:
        """Whether the route reads a single object, so that the `fields` parameter can select parts of it."""
        is_object = isinstance(self.answer, type) and issubclass(self.answer, Struct)
        return self.reads and self.enveloped and self.listing is None and is_object

    @property
    def name(self) -> str:
        return f"{self.method} {self.path}"

    @property
    def rule(self) -> str:
        """The path in werkzeug's syntax."""
        return "/api" + re.sub(r"\{(\w+)\}", r"<\1>", self.path)


class RouteTableError(Exception):
    """The declaration of a route is incomplete, or contradicts another one."""


class RouteTable[C]:
    """All routes, with a lookup by method and path. `needs` lists the distinct permissions that they require."""

    def __init__(self, routes: Iterable[Route[C]]) -> None:
        self.routes = check(routes)
        self.needs = tuple(
            dict.fromkeys(route.required_permission for route in self.routes if route.access > Access.SELF)
        )
        self._patterns = [(route, _compile_path(route.path)) for route in self.routes]

    def find(self, method: str, path: str) -> tuple[Route[C], dict[str, str]] | None:
        """Return the route that matches a request and its path variables, or None.

        `path` is relative to ``/api`` and has no query. Nothing is percent-decoded.
        """
        for route, pattern in self._patterns:
            if route.method == method and (match := pattern.fullmatch(path)):
                return route, match.groupdict()
        return None


@cache
def _compile_path(path: str) -> re.Pattern[str]:
    return re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", path))


def _is_known_permission(text: str) -> bool:
    resource, _, verb = text.partition(":")
    return resource in RESOURCES and verb in VERBS


def _enforces_namespace_scopes[C](route: Route[C]) -> bool:
    """Return whether the route enforces permissions that are limited to namespaces."""
    if route.place is not None or route.sifted:
        return True
    if "{" in route.path:
        return False
    if not route.reads:
        # The state machine checks the namespaces of a command when it applies it.
        return route.replicated
    return route.listing is not None and "namespace" in route.listing.item.__struct_fields__


def check[C](routes: Iterable[Route[C]]) -> tuple[Route[C], ...]:
    """Validate and return the routes. Each must declare its access rules and occur only once.

    Raises:
        RouteTableError: a declaration is incomplete, or two routes are the same.
    """
    table: dict[str, Route[C]] = {}
    for route in routes:
        if not isinstance(route.access, Access):
            raise RouteTableError(f"{route.name} does not say who may use it")
        if route.access > Access.SELF and not _is_known_permission(route.permission):
            raise RouteTableError(
                f"{route.name} does not say which permission it needs: got {route.permission!r}, expected one of the"
                " RESOURCES and VERBS in consensus/authorization/access.py"
            )
        if route.access is Access.PUBLIC and not route.reads and route.path not in SELF_AUTHENTICATING_PATHS:
            raise RouteTableError(f"{route.name} would allow changes without authentication")
        if route.required_permission.resource in NAMESPACED and not _enforces_namespace_scopes(route):
            raise RouteTableError(
                f"{route.name} does not limit permissions to namespaces: declare `owner`, `sifted` or a list with"
                " `namespace`"
            )
        key = re.sub(r"\{\w+\}", "{}", route.name)
        if key in table:
            raise RouteTableError(f"{route.name} is declared twice")
        table[key] = route
    return tuple(table.values())

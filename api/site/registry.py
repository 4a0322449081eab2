"""Serves the cluster's image registry at ``/v2/``, for ``docker push`` and ``hivemind image push``.

A repository name starts with its namespace, as in ``shop/web``. Pushing requires permission to create apps in that
namespace, and pulling requires permission to view them.
"""

from collections.abc import AsyncIterator

import trio

from api.admission.pipeline_run_limits import authorise_pipeline_run_request
from api.auth.authenticator import parse_basic
from api.auth.identity import Identity
from api.dispatch.dispatcher import Caller, Dispatcher
from api.http.errors import ApiError, RequestTimeout, to_api_error
from api.http.request import Request
from api.http.responses import Reply
from consensus.authorization.access import Access, RequiredPermission
from consensus.model.namespace import Reach
from consensus.model.request_origin import Origin
from consensus.store.state import State
from runtime.registry.messages import TOKEN_USER, RegistryCaller, RegistryRequest, RegistryResponse, error_response

PUSH = RequiredPermission(Access.OPERATE, "apps:create")
PULL = RequiredPermission(Access.VIEW, "apps:read")
BODY_IDLE_S = 300.0
"""The idle timeout for a blob upload. The node's loopback registry uses the same timeout."""


def is_registry_path(path: str) -> bool:
    return path == "/v2" or path.startswith("/v2/")


async def serve_registry_http(dispatcher: Dispatcher, request: Request, caller: Caller) -> Reply:
    """Serve an HTTP request from a registry client. Errors are returned as registry error responses."""
    try:
        query = request.parse_query().values
    except ApiError as error:
        found = _make_error_response(error)
    else:
        asked = RegistryRequest(
            method=request.method,
            path=request.path,
            query=query,
            headers=request.headers,
            body=_IdleTimeoutBody(request.body),
        )
        found = await serve_registry_request(dispatcher, asked, caller)
    return Reply(found.status, found.headers, found.body)


class _IdleTimeoutBody(AsyncIterator[bytes]):
    """A request body that raises RequestTimeout after `BODY_IDLE_S` without data.

    The client may have disappeared without closing the connection.
    """

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces

    async def __anext__(self) -> bytes:
        with trio.move_on_after(BODY_IDLE_S):
            return await anext(self._pieces)
        raise RequestTimeout(f"the request's body did not continue for {BODY_IDLE_S:g} s")


async def serve_registry_request(dispatcher: Dispatcher, request: RegistryRequest, caller: Caller) -> RegistryResponse:
    """Authenticate and serve a registry request. Errors are returned as registry error responses."""
    try:
        return await _authenticate_and_serve(dispatcher, request, caller)
    except (ApiError, Exception) as error:
        return _make_error_response(to_api_error(error))


async def _authenticate_and_serve(dispatcher: Dispatcher, request: RegistryRequest, caller: Caller) -> RegistryResponse:
    registry = dispatcher.services.deps.registry
    dispatcher.require_usable_state()
    is_manifest_push = request.method == "PUT" and "/manifests/" in request.path
    if is_manifest_push:
        await dispatcher.services.catch_up.catch_up_before_write()
    elif request.method != "PATCH":
        # Catch up for reads too: a failed pull is not retried, and one extra round trip is cheap compared with an
        # image.
        await dispatcher.services.catch_up.catch_up_best_effort()
    authorization = _convert_basic_to_bearer(request.headers.get("authorization"))
    identity = await dispatcher.services.authenticator.identify(authorization, caller.address)
    authorise_pipeline_run_request(identity, "the registry")
    identity.require_second_factor()
    # A push sends several requests per layer, so only the final manifest upload counts against the rate limit.
    cost = int(is_manifest_push)
    dispatcher.charge_address_rate_limit(caller, "writes", cost=cost)
    dispatcher.charge_user_rate_limit(caller, identity, "writes", cost=cost)
    return await registry(
        request, _make_registry_caller(identity, caller.address, request, dispatcher.services.deps.replica.state)
    )


def _convert_basic_to_bearer(authorization: str | None) -> str | None:
    """Convert Basic credentials whose password is a token to a Bearer header. Other headers are unchanged.

    Raises AuthenticationFailed.
    """
    given = parse_basic(authorization)
    return f"Bearer {given[1]}" if given is not None and given[0] == TOKEN_USER else authorization


def _make_registry_caller(identity: Identity, address: str, request: RegistryRequest, state: State) -> RegistryCaller:
    def origin(image: str) -> Origin:
        namespaces = identity.get_allowed_namespaces(PUSH).namespaces
        reach = () if namespaces is None else (Reach(PUSH.permission, tuple(sorted(namespaces))),)
        push = Origin(
            user_id=identity.user_id, address=address, action="push image", target=request.path[:500], reach=reach
        )
        return identity.bind(push, state)

    return RegistryCaller(
        identity.get_allowed_namespaces(PULL).holds, identity.get_allowed_namespaces(PUSH).holds, origin
    )


def _make_error_response(error: ApiError) -> RegistryResponse:
    answer = error_response(error.status, "UNAUTHORIZED" if error.status == 401 else "DENIED", error.message)
    challenge = {"WWW-Authenticate": 'Basic realm="hivemind"'} if error.status == 401 else {}
    return RegistryResponse(
        status=error.status, headers={**answer.headers, **error.headers, **challenge}, body=answer.body
    )

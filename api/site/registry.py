"""``/v2/``: the cluster's image registry for users, as ``docker push`` and ``hivemind image push`` speak to it.

A repository begins with its namespace: ``shop/web``. Whoever may create apps in a namespace may push to it, and who may
see them may pull.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

import trio

from api.admission.pipeline_runs import authorise_request
from api.auth.authenticator import basic
from api.auth.identity import Identity
from api.dispatch.dispatcher import Caller, Dispatcher
from api.http.errors import ApiError, RequestTimeout, translate
from api.http.request import Request
from api.http.responses import Reply
from consensus.model.namespace import Reach
from consensus.model.origin import Origin
from consensus.rights.access import Access, Need
from consensus.store.state import State
from runtime.registry.messages import TOKEN_USER, RegistryAnswer, RegistryCaller, RegistryRequest, refusal

PUSH = Need(Access.OPERATE, "apps:create")
PULL = Need(Access.VIEW, "apps:read")
BODY_IDLE_S = 300.0
"""How long a client may pause while it sends a blob, as at the node's registry on loopback."""


def is_registry(path: str) -> bool:
    return path == "/v2" or path.startswith("/v2/")


async def respond(dispatcher: Dispatcher, request: Request, caller: Caller) -> Reply:
    """Return the reply to an HTTP request of a registry's client, also for errors."""
    try:
        query = request.parse_query().values
    except ApiError as error:
        found = _make_refusal(error)
    else:
        asked = RegistryRequest(
            method=request.method, path=request.path, query=query, headers=request.headers, body=_Body(request.body)
        )
        found = await serve(dispatcher, asked, caller)
    return Reply(found.status, found.headers, found.body)


class _Body(AsyncIterator[bytes]):
    """Raises RequestTimeout if the client pauses for BODY_IDLE_S: it may have gone without a word."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces

    async def __anext__(self) -> bytes:
        with trio.move_on_after(BODY_IDLE_S):
            return await anext(self._pieces)
        raise RequestTimeout(f"the request's body did not continue for {BODY_IDLE_S:g} s")


async def serve(dispatcher: Dispatcher, request: RegistryRequest, caller: Caller) -> RegistryAnswer:
    """Return the answer to a user's request, also for errors."""
    try:
        return await _authenticate_and_serve(dispatcher, request, caller)
    except (ApiError, Exception) as error:
        return _make_refusal(translate(error))


async def _authenticate_and_serve(dispatcher: Dispatcher, request: RegistryRequest, caller: Caller) -> RegistryAnswer:
    registry = dispatcher.services.deps.registry
    dispatcher.require_fit()
    is_manifest_push = request.method == "PUT" and "/manifests/" in request.path
    if is_manifest_push:
        await dispatcher.services.catch_up.prepare_write()
    elif request.method != "PATCH":
        # Reads too: a pull that fails is not tried again, and one more round trip is little beside an image.
        await dispatcher.services.catch_up.prepare_leaderless()
    authorization = _convert_token_login(request.headers.get("authorization"))
    identity = await dispatcher.services.authenticator.identify(authorization, caller.address)
    authorise_request(identity, "the registry")
    identity.require_enrolled()
    # A push sends several requests for each layer, so that only the last one, with the manifest, counts.
    cost = int(is_manifest_push)
    dispatcher.admit(caller, "writes", cost=cost)
    dispatcher.charge(caller, identity, "writes", cost=cost)
    return await registry(
        request, _make_caller(identity, caller.address, request, dispatcher.services.deps.replica.state)
    )


def _convert_token_login(authorization: str | None) -> str | None:
    """Return the header with a token that was sent as a password. Raises AuthenticationFailed."""
    given = basic(authorization)
    return f"Bearer {given[1]}" if given is not None and given[0] == TOKEN_USER else authorization


def _make_caller(identity: Identity, address: str, request: RegistryRequest, state: State) -> RegistryCaller:
    def origin(image: str) -> Origin:
        namespaces = identity.reach(PUSH).namespaces
        reach = () if namespaces is None else (Reach(PUSH.permission, tuple(sorted(namespaces))),)
        push = Origin(
            user_id=identity.user_id, address=address, action="push image", target=request.path[:500], reach=reach
        )
        return identity.bind(push, state)

    return RegistryCaller(identity.reach(PULL).holds, identity.reach(PUSH).holds, origin)


def _make_refusal(error: ApiError) -> RegistryAnswer:
    answer = refusal(error.status, "UNAUTHORIZED" if error.status == 401 else "DENIED", error.message)
    challenge = {"WWW-Authenticate": 'Basic realm="hivemind"'} if error.status == 401 else {}
    return RegistryAnswer(
        status=error.status, headers={**answer.headers, **error.headers, **challenge}, body=answer.body
    )

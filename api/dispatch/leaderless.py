"""Lists the non-GET API requests that work without a Raft leader.

All other writes need a state confirmed by the leader, or get 503. No route listed here may propose a command that it
derived from the local state. WebSockets (exec, port forwarding and subscriptions) and registry pulls also need no
leader; a request sent over a WebSocket is dispatched like any other.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import msgspec
from msgspec import Struct

from api.dispatch.call import MAX_OPERATIONS, SharedApiServices
from api.http.errors import AuthenticationFailed
from api.http.query import Query
from api.http.request import Request
from api.resources.route import Route, RouteTable
from api.resources.route_side_effects import RouteSideEffects, classify_effects
from consensus.model.request_origin import find_unexpired_record, scope_idempotency_key

LEADERLESS_ROUTES = frozenset(
    {
        # Logins. A 2FA code still needs the log, where the state machine checks that it is unused.
        "POST /auth/login",
        "POST /auth/route-logins",
        "POST /auth/sso/start",
        # Queries and tests. A scan warns if it cannot store its result.
        "POST /alert-receivers/{receiver_name}/test",
        "POST /graphql",
        "POST /helm/charts/fetch",
        "POST /helm/templates",
        "POST /images/check-login",
        "POST /observability/logging/test",
        "POST /observability/tracing/test",
        "POST /security/scan",
        "POST /stacks/{stack_name}/compose",
        "POST /stacks/{stack_name}/mounts",
        "POST /stacks/{stack_name}/inspect",
        "POST /variables/parse",
        # Actions on machines, some of which can restore the quorum.
        "POST /cloud/instances/{machine_name}/start",
        "POST /cloud/instances/{machine_name}/stop",
        "POST /cluster/upgrade/cancel",
        "POST /images/prune",
        "POST /images/pull",
        # Files. Those of a replicated volume need a leader, because the volume may have moved
        # (`catch_up_before_volume_write`).
        "POST /kept-copies/{copy_id}/recover",
        "PUT /containers/{container_id}/files",
        "PUT /volumes/{volume_name}/file",
        "PUT /volumes/{volume_name}/sync",
        # The gossip keyring and the backup repository, which are outside the log.
        "DELETE /cluster/keys/{fingerprint}",
        "POST /backups/passphrase",
        "POST /backups/stacks/{stack_name}/points/{point_id}/pin",
        "POST /backups/stacks/{stack_name}/points/{point_id}/unpin",
        "POST /cluster/keys",
        "POST /cluster/keys/{fingerprint}/use",
        "POST /cluster/rotate-keys",
    }
)
_MALFORMED = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class _DryRun(Struct, frozen=True):
    dry_run: bool = False


class _Operation(Struct, frozen=True):
    method: str
    path: str
    body: Any = None

    async def read_body(self) -> bytes:
        return msgspec.json.encode(self.body)


class _Batch(Struct, frozen=True):
    operations: list[_Operation]


async def is_dry_run(route: Route[Any], query: Query, read_body: Callable[[], Awaitable[bytes]]) -> bool:
    """Return whether a request asks for a dry run that its route supports."""
    if any(each.name == "dry_run" for each in route.parameters) and query.boolean("dry_run"):
        return True
    if "dry_run" not in getattr(route.body, "__struct_fields__", ()):
        return False
    try:
        return msgspec.json.decode(await read_body(), type=_DryRun).dry_run
    except _MALFORMED:
        return False  # The handler reports what is wrong with the body.


async def works_without_leader(services: SharedApiServices, route: Route[Any], request: Request, address: str) -> bool:
    """Return whether a request works without a leader although its route is not among this module's leaderless routes.

    This applies to a dry run, to a retry whose result this node already has, and to a batch whose operations all work
    without a leader.
    """
    try:
        # First, so that the body of an unauthenticated request is not read.
        identity = await services.authenticator.identify(request.headers.get("authorization"), address)
    except AuthenticationFailed:
        return False
    key = request.headers.get("idempotency-key")
    if key is not None and _has_stored_result(services, route, scope_idempotency_key(identity.user_id, key)):
        return True
    read_body = partial(request.body.read_all, route.body_limit_bytes or services.deps.settings.body_limit_bytes)
    if route.path == "/batch":
        return await _batch_works_without_leader(services.table, await read_body())
    return await is_dry_run(route, request.parse_query(), read_body)


def _has_stored_result(services: SharedApiServices, route: Route[Any], key: str) -> bool:
    effects, response = classify_effects(route), services.responses.find(key)
    if response is not None:
        return effects is not RouteSideEffects.UNTRACKED and not response.is_claim
    committed = find_unexpired_record(services.deps.replica.state.once, key, services.deps.now_s())
    return effects is RouteSideEffects.LOG and committed is not None and bool(committed.context)


async def _batch_works_without_leader(table: RouteTable[Any], body: bytes) -> bool:
    try:
        operations = msgspec.json.decode(body, type=_Batch).operations
    except _MALFORMED:
        return False
    if len(operations) > MAX_OPERATIONS:
        return False
    for operation in operations:
        url = urlsplit(operation.path)
        match = table.find(operation.method.upper(), url.path)
        if match is None or match[0].reads or match[0].name in LEADERLESS_ROUTES:
            continue
        if not await is_dry_run(match[0], Query(parse_qsl(url.query, keep_blank_values=True)), operation.read_body):
            return False
    return True

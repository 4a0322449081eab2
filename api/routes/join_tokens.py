"""API routes for join tokens, which authenticate new nodes when they join the cluster.

The cluster has one permanent token, which can be rotated. Additional tokens can have an expiry or a maximum number of
uses.
"""

import hashlib
import secrets
from typing import Annotated

from msgspec import Meta, Struct

from api.dispatch.call import Call
from api.dispatch.resource_routes import make_list_route
from api.http.errors import Conflict, InternalError, InvalidRequest
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting
from api.routes.auth import derive_idempotent_seed
from api.views.container import format_optional_time
from api.views.struct_fields import extract_struct_fields
from consensus.authorization.access import Access
from consensus.commands import CreateJoinToken, DeleteJoinToken, RotateJoinSecret
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import BOUND_CREDENTIALS
from consensus.model.join_token import JoinToken
from consensus.model.sizes_and_durations import Duration, duration_s

_SECRET_BYTES = 20


class TokenAnswer(Struct, frozen=True):
    token: str


class RotatedJoinToken(Struct, frozen=True):
    """The cluster's new permanent join token after a rotation."""

    token: str
    message: str


class JoinTokenBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to create a join token.

    Attributes:
        expires_in: the token's lifetime. By default it never expires. A token created with an API key expires no later
            than that key.
        uses: the maximum number of nodes that may join with the token. Unlimited by default.
    """

    expires_in: Duration | None = None
    uses: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    description: Annotated[str, Meta(max_length=200)] = ""


class JoinTokenItem(Struct, frozen=True, kw_only=True):
    """A join token, without its secret.

    Attributes:
        uses: how many nodes may join with it; null for any number.
        used_by: the nodes that have joined with it.
    """

    id: str
    description: str
    created_by: str
    created_at: str
    expires_at: str | None
    uses: int | None
    used_by: list[str]


class CreatedJoinToken(JoinTokenItem, frozen=True, kw_only=True):
    """A newly created join token, including its secret.

    Attributes:
        token: the value for the `token` setting of new nodes. It is only returned in this response.
    """

    token: str


def make_join_token_item(token: JoinToken) -> JoinTokenItem:
    return JoinTokenItem(
        id=token.id,
        description=token.description,
        created_by=token.created_by,
        created_at=format_utc(token.created_at_s),
        expires_at=format_optional_time(token.expires_at_s),
        uses=token.uses,
        used_by=list(token.used_by),
    )


JOIN_TOKEN = ResourceType(
    name="JoinToken",
    plural="join_tokens",
    permission="cluster:create",
    table="join_tokens",
    order=lambda state: sorted(state.join_tokens, key=lambda i: (state.join_tokens[i].created_at_s, i)),
    item=lambda context, key: make_join_token_item(context.state.join_tokens[key]),
    listing=ListEndpointSpec("join_tokens", JoinTokenItem),
    access=Access.ADMIN,
)


async def get_token(call: Call) -> Response:
    """Get the join token for new nodes."""
    permission_granting.require_non_expiring_credentials(call, "the cluster's join token")
    token = await call.deps.join_token()
    call.note()
    return Response(TokenAnswer(token))


async def rotate_join_token(call: Call) -> Response:
    """Rotate the cluster's join token.

    Nodes can no longer join with the old token or with `cluster_secret`.
    """
    permission_granting.require_non_expiring_credentials(call, "the cluster's join token")
    await call.propose(plan_join_token_rotation(call))
    if (cluster := call.state.cluster) is None:
        raise InternalError("the join token was replaced, but the state has no cluster")
    # The daemon's current token may already come from a later rotation.
    secret = call.deps.unseal(cluster.join_secret_sealed).decode()
    return Response(RotatedJoinToken(await _format_join_token(call, secret), "Join token replaced"))


async def _format_join_token(call: Call, secret: str) -> str:
    """Return the complete join token for `secret`.

    The token also contains the CA's fingerprint, which new nodes use to verify the cluster.
    """
    prefix = (await call.deps.join_token()).rpartition(".")[0]
    return f"{prefix}.{secret}"


def plan_join_token_rotation(call: Call) -> RotateJoinSecret:
    """Return the command that replaces the cluster's join token. Raises Unavailable."""
    secret = secrets.token_hex(_SECRET_BYTES)
    return RotateJoinSecret(_hash_secret(secret), call.deps.seal(secret.encode()))


async def create_join_token(call: Call) -> Response:
    """Create a join token with an expiry or a maximum number of uses.

    The token is only returned in this response.
    """
    body = await call.decode_body(JoinTokenBody)
    try:
        lifetime_s = None if body.expires_in is None else duration_s(body.expires_in)
    except ValueError as error:
        raise InvalidRequest(f"expires_in: {error}") from None
    seed = derive_idempotent_seed(call, "join-token") or secrets.token_bytes(32)
    secret = hashlib.sha256(b"secret" + seed).hexdigest()[: 2 * _SECRET_BYTES]
    token = JoinToken(
        id=hashlib.sha256(b"id" + seed).hexdigest()[:10],
        secret_hash=_hash_secret(secret),
        created_by=call.identity.user_id,
        created_at_s=call.now_s,
        description=body.description,
        expires_at_s=permission_granting.cap_expiry_at_client_key(
            call, None if lifetime_s is None else call.now_s + lifetime_s
        ),
        uses=body.uses,
        key_id=(call.identity.key_id or "") if call.state.feature_level >= BOUND_CREDENTIALS else "",
    )
    await call.propose(CreateJoinToken(token))
    created = call.state.join_tokens.get(token.id)
    if created is None:
        raise Conflict("an earlier request with this Idempotency-Key created a token, which was revoked since")
    same = extract_struct_fields(JoinTokenItem, make_join_token_item(created))
    return Response(CreatedJoinToken(**same, token=await _format_join_token(call, secret)), status=201)


async def delete_join_token(call: Call) -> Response:
    """Revoke a join token.

    Nodes that have already joined with it remain in the cluster.
    """
    token_id = call.path["token_id"]
    await call.propose(DeleteJoinToken(token_id))
    return Response(Message(id=token_id, message="Join token revoked"))


def _hash_secret(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


ROUTES = (
    Route(
        method="GET",
        path="/cluster/token",
        access=Access.ADMIN,
        permission="cluster:create",
        handler=get_token,
        answer=TokenAnswer,
    ),
    Route(
        method="POST",
        path="/cluster/token/rotate",
        access=Access.ADMIN,
        permission="cluster:create",
        handler=rotate_join_token,
        answer=RotatedJoinToken,
    ),
    make_list_route(
        JOIN_TOKEN,
        "/cluster/join-tokens",
        "join_tokens.list_join_tokens",
        "List the join tokens that expire or are for a few nodes.",
    ),
    Route(
        method="POST",
        path="/cluster/join-tokens",
        access=Access.ADMIN,
        permission="cluster:create",
        handler=create_join_token,
        body=JoinTokenBody,
        answer=CreatedJoinToken,
        status=201,
    ),
    Route(
        method="DELETE",
        path="/cluster/join-tokens/{token_id}",
        access=Access.ADMIN,
        permission="cluster:create",
        handler=delete_join_token,
        answer=Message,
        subject=RouteTargetRow("join_tokens", "token_id"),
    ),
)
RESOURCE_TYPES = (JOIN_TOKEN,)

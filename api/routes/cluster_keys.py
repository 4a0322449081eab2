"""API routes for the cluster's keys: the gossip encryption keys, the key that encrypts secrets, and the CA.

Changing them needs no restart.
"""

import base64
import secrets

from msgspec import Struct

from api.deps import MemberKeyrings
from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.http.responses import Response
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from consensus.authorization.access import Access

KEY_BYTES = 32


class KeyItem(Struct, frozen=True, kw_only=True):
    """A gossip encryption key.

    Attributes:
        fingerprint: identifies the key. The key itself is never shown.
        unanswered: the members that did not respond.
    """

    __schema_name__ = "api.routes.cluster_keys.KeyItem"

    fingerprint: str
    in_use: bool
    used_by: list[str]
    held_by: list[str]
    unanswered: list[str]


class InstallBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A gossip key to install. `key` is 32 bytes in base64, and defaults to a new random key."""

    key: str | None = None


class KeyAnswer(Struct, frozen=True, kw_only=True):
    """The result of a key operation."""

    __schema_name__ = "api.routes.cluster_keys.KeyAnswer"

    fingerprint: str
    message: str


def list_gossip_key_items(round_: MemberKeyrings) -> list[KeyItem]:
    """Return the gossip keys that the members hold, with the keys in use first."""
    held: dict[str, list[str]] = {}
    used: dict[str, list[str]] = {}
    for member, ring in round_.rings.items():
        used.setdefault(ring[0], []).append(member)
        for fingerprint in ring:
            held.setdefault(fingerprint, []).append(member)
    unanswered = sorted(round_.failed)
    return [
        KeyItem(
            fingerprint=fingerprint,
            in_use=fingerprint in used,
            used_by=used.get(fingerprint, []),
            held_by=members,
            unanswered=unanswered,
        )
        for fingerprint, members in sorted(held.items(), key=lambda item: (item[0] not in used, item[0]))
    ]


def _parse_or_generate_gossip_key(body: InstallBody) -> bytes:
    if body.key is None:
        return secrets.token_bytes(KEY_BYTES)
    try:
        key = base64.b64decode(body.key, validate=True)
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise InvalidRequest(f"key: expected {KEY_BYTES} bytes in base64")
    return key


def _audit_and_respond(call: Call, fingerprint: str, message: str, *, status: int = 200) -> Response:
    call.note(f"gossip key {fingerprint}")
    return Response(KeyAnswer(fingerprint=fingerprint, message=message), status=status)


async def list_keys(call: Call) -> Response:
    """List the gossip keys, with the keys in use first."""
    return await call.paginate(list_gossip_key_items(await call.deps.gossip_keys.list()), lambda item: item)


async def install_key(call: Call) -> Response:
    """Install a gossip key on all members.

    The key is 32 bytes in base64. By default, a new key is generated.
    """
    body = await call.decode_body(InstallBody) if await call.has_body() else InstallBody()
    fingerprint = await call.deps.gossip_keys.install(_parse_or_generate_gossip_key(body))
    return _audit_and_respond(call, fingerprint, "Key installed at every member", status=201)


async def use_key(call: Call) -> Response:
    """Make all members encrypt gossip with an installed key."""
    fingerprint = call.path["fingerprint"]
    await call.deps.gossip_keys.use(fingerprint)
    return _audit_and_respond(call, fingerprint, "Key used by every member")


async def remove_key(call: Call) -> Response:
    """Remove a gossip key from all members."""
    fingerprint = call.path["fingerprint"]
    await call.deps.gossip_keys.remove(fingerprint)
    return _audit_and_respond(call, fingerprint, "Key removed from every member")


async def rotate_keys(call: Call) -> Response:
    """Replace all gossip keys with a new one."""
    return _audit_and_respond(call, await call.deps.gossip_keys.rotate(), "All members use only the new key")


async def rotate_secrets_key(call: Call) -> Response:
    """Rotate the key that encrypts secrets in the cluster's state and in its backups."""
    fingerprint = await call.deps.rotate_member_key()
    call.note(f"key of secrets {fingerprint}")
    return Response(KeyAnswer(fingerprint=fingerprint, message="Secrets are encrypted with the new key"))


async def rotate_ca(call: Call) -> Response:
    """Rotate the cluster's CA without downtime. All nodes must be up. Existing join tokens become invalid."""
    fingerprint = await call.deps.rotate_ca()
    call.note(f"CA {fingerprint}")
    return Response(KeyAnswer(fingerprint=fingerprint, message="All nodes accept only the new CA"))


ROUTES = (
    Route(
        method="GET",
        path="/cluster/keys",
        access=Access.ADMIN,
        permission="cluster:read",
        handler=list_keys,
        listing=ListEndpointSpec("keys", KeyItem),
    ),
    Route(
        method="POST",
        path="/cluster/keys",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=install_key,
        body=InstallBody,
        answer=KeyAnswer,
        status=201,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/cluster/keys/{fingerprint}/use",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=use_key,
        answer=KeyAnswer,
        replicated=False,
    ),
    Route(
        method="DELETE",
        path="/cluster/keys/{fingerprint}",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=remove_key,
        answer=KeyAnswer,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/cluster/rotate-keys",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=rotate_keys,
        answer=KeyAnswer,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/cluster/rotate-ca",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=rotate_ca,
        answer=KeyAnswer,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/cluster/rotate-secrets-key",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=rotate_secrets_key,
        answer=KeyAnswer,
        replicated=False,
    ),
)

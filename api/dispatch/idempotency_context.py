"""The encrypted record of a request with an Idempotency-Key, and the checks on who may replay its response."""

import secrets
import zlib
from functools import reduce
from operator import and_

import msgspec
from msgspec import Struct
from nacl.exceptions import CryptoError

from api.deps import Deps
from api.dispatch.call import Call
from api.http.errors import Conflict, PermissionDenied, Unavailable
from api.http.responses import RawResponse
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.authorization.grants import Grant
from consensus.authorization.namespace_scope import EVERYWHERE, NamespaceScope
from consensus.store.tables import find_namespace

OTHER_REQUEST = "the Idempotency-Key was used for another request"
_ISSUE_CREDENTIALS = ("/auth/", "/cluster/token", "/cluster/join-tokens", "/batch")
"""Path prefixes of routes whose responses may contain credentials. Replaying such a response could give a retry
credentials that outlive its own.
"""
_MANAGE_TENANT = RequiredPermission(Access.ADMIN, "apps:update")


class IdempotentRequestRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The stored description of an idempotent request and its sender. Later versions must be able to decode it.

    Attributes:
        seed: the seed of the request's random values (api/seeded_random.py).
        namespace: the only namespace that the request affects, if its path determines one.
        upload_digest: the digest of a streamed body, which the fingerprint cannot cover.
        response: None until the request has succeeded, or if the response is too large to store.
    """

    fingerprint: str
    query: dict[str, str] = {}
    seed: bytes = b""
    grants: tuple[Grant, ...] = ()
    namespace: str | None = None
    key_id: str | None = None
    session_id: str = ""
    credentials_version: int = 0
    run_id: str = ""
    upload_digest: bytes = b""
    response: RawResponse | None = None


def make_context(call: Call, fingerprint: str) -> IdempotentRequestRecord:
    """Build the context of an authorised request."""
    identity, place = call.identity, call.route.place
    namespace = call.path.get("stack_name")
    if place is not None and call.path[place.variable] in getattr(call.state, place.table):
        namespace = find_namespace(call.state, place.table, call.path[place.variable])
    return IdempotentRequestRecord(
        fingerprint=fingerprint,
        query=call.query.values,
        seed=secrets.token_bytes(32),
        grants=identity.grants,
        namespace=namespace,
        key_id=identity.key_id,
        session_id=identity.session_id,
        credentials_version=identity.credentials_version,
        run_id="" if identity.run is None else identity.run.id,
    )


def encrypt_context(deps: Deps, context: IdempotentRequestRecord) -> bytes:
    return deps.seal(zlib.compress(msgspec.msgpack.encode(context)))


def decrypt_context_for_replay(call: Call, sealed: bytes, fingerprint: str) -> IdempotentRequestRecord:
    """Decrypt the context of the first request with this key, and check that `call` may replay it.

    Raises:
        Conflict: `call` is a different request, or a replay requires the first request's credentials.
        PermissionDenied: the sender lacks permissions that the first request had.
        Unavailable: this node cannot decrypt the context.
    """
    try:
        first = msgspec.msgpack.decode(zlib.decompress(call.deps.unseal(sealed)), type=IdempotentRequestRecord)
    except CryptoError:
        raise Unavailable("this node lacks the key that encrypts the stored response; try another node") from None
    if (first.fingerprint, first.query) != (fingerprint, call.query.values):
        raise Conflict(OTHER_REQUEST)
    if not _has_same_credentials(call, first):
        raise Conflict("the Idempotency-Key was used with other credentials, and only they get the response")
    if (lost := _find_lost_permission(call, first)) is not None:
        raise PermissionDenied(
            f"the first request with this Idempotency-Key had permission {lost.permission}, which this one lacks"
        )
    return first


def _has_same_credentials(call: Call, first: IdempotentRequestRecord) -> bool:
    identity = call.identity
    if identity.run is not None and identity.run.id != first.run_id:
        return False
    if not call.route.path.startswith(_ISSUE_CREDENTIALS):
        return True
    if identity.key_id is not None or first.key_id is not None:
        return identity.key_id == first.key_id
    # Confirming 2FA changes the credentials version, but keeps the session.
    is_same_session = bool(first.session_id) and identity.session_id == first.session_id
    return is_same_session or identity.credentials_version == first.credentials_version


def _find_lost_permission(call: Call, first: IdempotentRequestRecord) -> RequiredPermission | None:
    """Return a permission that the first request had and this one lacks, or None.

    All permissions are compared, because the handler may have checked any of them and a replay does not run it.
    """
    if call.identity.grants == first.grants:
        return None
    scope = EVERYWHERE if first.namespace is None else NamespaceScope(frozenset({first.namespace}))
    for need in (call.route.required_permission, *call.services.table.needs, VIEW_ENV, _MANAGE_TENANT):
        before = reduce(and_, (grant.find_allowed_namespaces(need) for grant in first.grants), scope)
        now = reduce(and_, (grant.find_allowed_namespaces(need) for grant in call.identity.grants))
        if not now.includes_scope(before):
            return need
    return None

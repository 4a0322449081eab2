"""Prevents privilege escalation: a client may grant only permissions that it has, and not beyond its key's expiry.

Every handler that creates or changes credentials, or changes who has which permissions, calls one of these functions.
tests/api/test_delegation.py fails if a route proposes such a command but has no test case there.
"""

from collections.abc import Iterable

from api.auth.identity import Identity
from api.dispatch.call import Call
from api.http.errors import PermissionDenied
from consensus.authorization.access import RequiredPermission
from consensus.authorization.grants import Grant
from consensus.encoding.timestamp import format_utc


def find_excess_permission(
    needs: Iterable[RequiredPermission], identity: Identity, grant: Grant, *limits: Grant
) -> RequiredPermission | None:
    """Return the first permission in `needs` that the client `identity` lacks but would grant to someone else.

    The granted permissions are those of `grant`, capped by `limits`.
    """
    for need in needs:
        reach = grant.find_allowed_namespaces(need)
        for limit in limits:
            reach &= limit.find_allowed_namespaces(need)
        if not identity.get_allowed_namespaces(need).includes_scope(reach):
            return need
    return None


def require_granted_permissions_held(call: Call, grant: Grant, *limits: Grant, what: str) -> None:
    """Raise PermissionDenied unless the client has every permission that `grant` allows within `limits`.

    `what` names the grant's holder for the message, such as ``role admin``.
    """
    excess = find_excess_permission(call.services.table.needs, call.identity, grant, *limits)
    if excess is not None:
        client = "this API key" if call.identity.keys else call.identity.username
        raise PermissionDenied(f"{what} has permission {excess.permission} where {client} does not have it")


def require_non_expiring_credentials(call: Call, what: str) -> None:
    """Raise PermissionDenied if the client's API key expires, and so may not create permanent access.

    `what` names that access for the message, such as ``a user``.
    """
    end_s = call.identity.key_expires_at_s
    if end_s is not None:
        raise PermissionDenied(
            f"{what} would outlast this API key, which expires at {format_utc(end_s)}:"
            " log in, or use a key without expiry"
        )


def authorise_permanent_grant(call: Call, grant: Grant, *, what: str) -> None:
    """Check that the client may give `grant` to somebody permanently. Raises PermissionDenied."""
    require_granted_permissions_held(call, grant, what=what)
    require_non_expiring_credentials(call, what)


def cap_expiry_at_client_key(call: Call, wanted_s: float | None) -> float | None:
    """Return the expiry for a new key or join token: `wanted_s`, capped at the expiry of the client's API key.

    Times are Unix time, and None means never.
    """
    return min((end_s for end_s in (wanted_s, call.identity.key_expires_at_s) if end_s is not None), default=None)

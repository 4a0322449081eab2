"""API routes to enable and disable two-factor authentication (2FA), and to replace its recovery codes."""

import base64
import hashlib
import hmac
import secrets

from msgspec import Struct

from api.auth import totp
from api.dispatch.call import Call
from api.http.errors import Conflict, PermissionDenied, require_feature_level
from api.http.responses import Message, Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes import permission_granting
from api.routes.auth import derive_idempotent_seed
from api.routes.second_factor_checks import Code, raise_if_code_refused, verify_code
from api.routes.users import check_own_password
from consensus.authorization import grants
from consensus.authorization.access import Access
from consensus.commands import BeginSecondFactor, ConfirmSecondFactor, RemoveSecondFactor, ReplaceRecoveryCodes
from consensus.log.feature_levels import get_introducing_level
from consensus.model.second_factor import Proof, SecondFactor
from consensus.queries.security.two_factor import find_second_factor

_SHOWN_ONCE = "an earlier request with this Idempotency-Key got the response, which is shown only once"


class TotpBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to set up two-factor authentication, with your current password."""

    password: str


class TotpCodeBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request with the code that your authenticator app currently shows."""

    code: Code


class TotpProofBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request with your password, and either a code from your authenticator app or a recovery code."""

    password: str
    code: Code


class TotpSecret(Struct, frozen=True, kw_only=True):
    """The TOTP secret for an authenticator app. It is returned only once.

    Attributes:
        otpauth_url: the URL to show as a QR code for the app to scan.
        secret: the secret in Base32, for manual entry.
    """

    otpauth_url: str
    secret: str


class RecoveryCodes(Struct, frozen=True, kw_only=True):
    """Single-use codes for logging in without the authenticator app. They are returned only once."""

    recovery_codes: list[str]
    message: str


async def begin_totp(call: Call) -> Response:
    """Create your TOTP secret for two-factor authentication. It takes effect once you confirm it."""
    body, user_id = await call.decode_body(TotpBody), call.identity.user_id
    require_feature_level(call.state.feature_level, get_introducing_level(BeginSecondFactor))
    user = call.state.users.get(user_id)
    if user is not None and not user.password_hash:
        raise Conflict("you log in at a provider, so set up two-factor authentication there")
    await check_own_password(call, body.password, field="password")
    secret = (derive_idempotent_seed(call, "totp") or secrets.token_bytes(totp.SECRET_BYTES))[: totp.SECRET_BYTES]
    factor_id = hashlib.sha256(secret).hexdigest()[:16]
    await call.propose(BeginSecondFactor(user_id, factor_id, call.deps.seal(secret)))
    stored = call.state.second_factors.get(user_id)
    if stored is None or stored.id != factor_id or stored.is_confirmed:
        raise Conflict(_SHOWN_ONCE)
    # Authenticator apps overwrite an entry with the same name, so include the cluster ID to keep the admins of two
    # clusters apart.
    cluster_id = "" if call.state.cluster is None else call.state.cluster.id
    url = totp.format_otpauth_url(secret, account=f"{call.identity.username}@{cluster_id[:8]}", issuer="Hivemind")
    return Response(TotpSecret(otpauth_url=url, secret=base64.b32encode(secret).decode()))


async def confirm_totp(call: Call) -> Response:
    """Enable two-factor authentication by confirming a first code.

    Your other sessions end; your API keys stay valid.
    """
    body, identity = await call.decode_body(TotpCodeBody), call.identity
    factor = call.state.second_factors.get(identity.user_id)
    if factor is None or (factor.is_confirmed and not call.is_idempotent_retry):
        raise Conflict("no two-factor setup is pending; POST /api/auth/totp starts one")
    proof, codes = await _verify_code_and_audit(call, factor, body.code), _make_recovery_codes(call, factor.id)
    hashes = tuple(map(totp.hash_recovery_code, codes))
    command = ConfirmSecondFactor(identity.user_id, proof, hashes, identity.token_id or "")
    raise_if_code_refused(call, identity.user_id, await call.propose_returning_refusal(command))
    return _make_recovery_codes_response(
        call, codes, "Two-factor authentication is on, and your other sessions have ended"
    )


async def replace_recovery_codes(call: Call) -> Response:
    """Replace all your recovery codes with new ones."""
    proof, user_id = await _verify_password_and_code(call), call.identity.user_id
    codes = _make_recovery_codes(call, proof.factor_id)
    command = ReplaceRecoveryCodes(user_id, proof, tuple(map(totp.hash_recovery_code, codes)))
    raise_if_code_refused(call, user_id, await call.propose_returning_refusal(command))
    return _make_recovery_codes_response(call, codes, "Your earlier recovery codes no longer work")


async def disable_totp(call: Call) -> Response:
    """Disable two-factor authentication. All your sessions end."""
    proof, user_id = await _verify_password_and_code(call), call.identity.user_id
    raise_if_code_refused(call, user_id, await call.propose_returning_refusal(RemoveSecondFactor(user_id, proof)))
    return Response(Message(id=user_id, message="Two-factor authentication is off; log in again"))


async def reset_totp(call: Call) -> Response:
    """Reset two-factor authentication for another user, who has lost the device. That user's sessions end."""
    user = call.require_row_named_in_path(call.state.users, "user_id", "user")
    if user.id == call.identity.user_id:
        raise Conflict("turning off your own 2FA needs your password and a code: `hivemind totp disable`")
    permission_granting.require_granted_permissions_held(
        call, grants.compute_user_grant(call.state, user), what=f"user {user.username}"
    )
    permission_granting.require_non_expiring_credentials(call, "a login without two-factor authentication")
    await call.propose(RemoveSecondFactor(user.id))
    return Response(Message(id=user.id, message="Two-factor authentication reset; the user is logged out"))


async def _verify_password_and_code(call: Call) -> Proof:
    body = await call.decode_body(TotpProofBody)
    factor = find_second_factor(call.state, call.identity.user_id)
    if factor is None:
        raise Conflict("you have not set up two-factor authentication")
    await check_own_password(call, body.password, field="password")
    return await _verify_code_and_audit(call, factor, body.code)


async def _verify_code_and_audit(call: Call, factor: SecondFactor, code: str) -> Proof:
    """Verify a TOTP or recovery code, and record a wrong code in the audit log."""
    try:
        return await verify_code(call, factor, code)
    except PermissionDenied as error:
        call.services.journal.record_request(
            call.identity,
            address=call.address,
            action=call.route.name,
            target=call.target,
            outcome=error.code,
            message=error.message,
        )
        raise


def _make_recovery_codes(call: Call, factor_id: str) -> list[str]:
    """Generate recovery codes. A retry with the same Idempotency-Key gets the same codes.

    `derive_idempotent_seed` cannot be used here, because it depends on the credentials version, which confirming 2FA
    changes.
    """
    key = call.idempotency_key
    if key is None:
        return totp.derive_recovery_codes(secrets.token_bytes(32))
    client = call.identity.key_id or call.identity.session_id
    request = f"recovery-codes/{factor_id}/{client}/{key}".encode()
    return totp.derive_recovery_codes(hmac.digest(call.deps.token_key(), request, "sha256"))


def _make_recovery_codes_response(call: Call, codes: list[str], message: str) -> Response:
    factor = find_second_factor(call.state, call.identity.user_id)
    if factor is None or factor.recovery_hashes != tuple(map(totp.hash_recovery_code, codes)):
        raise Conflict(_SHOWN_ONCE)
    return Response(RecoveryCodes(recovery_codes=codes, message=message))


ROUTES = (
    *(
        Route(method="POST", path=path, access=Access.SELF, handler=handler, body=body, answer=answer, batchable=False)
        for path, handler, body, answer in (
            ("/auth/totp", begin_totp, TotpBody, TotpSecret),
            ("/auth/totp/confirm", confirm_totp, TotpCodeBody, RecoveryCodes),
            ("/auth/totp/recovery-codes", replace_recovery_codes, TotpProofBody, RecoveryCodes),
            ("/auth/totp/disable", disable_totp, TotpProofBody, Message),
        )
    ),
    Route(
        method="DELETE",
        path="/users/{user_id}/totp",
        access=Access.ADMIN,
        permission="users:update",
        handler=reset_totp,
        answer=Message,
        subject=RouteTargetRow("users", "user_id"),
    ),
)

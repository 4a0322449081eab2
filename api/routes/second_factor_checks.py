"""Verification of two-factor authentication (2FA) codes in API requests."""

from typing import Annotated

from msgspec import Meta
from nacl.exceptions import CryptoError

from api.auth import login_tokens, totp
from api.dispatch.call import Call
from api.http.errors import AuthenticationFailed, CodeRequired, Conflict, LockedOut, PermissionDenied, translate_refusal
from consensus.apply.second_factor import LOCKED
from consensus.commands import AnyCommand, CountWrongCode, UseCode
from consensus.model.second_factor import Proof, SecondFactor
from consensus.model.user import User
from consensus.outcomes import AnyOutcome, Refusal
from consensus.queries.security.two_factor import find_second_factor

Code = Annotated[str, Meta(max_length=64)]


async def verify_and_consume_login_code(call: Call, user: User, code: str | None) -> str:
    """Verify and consume the 2FA code of a user whose password was correct.

    Returns the login method for the audit log, such as `totp` or `recovery-code`.

    Raises:
        CodeRequired: the user has enabled 2FA, but the request has no code.
        AuthenticationFailed: the code is wrong or was already used.
        LockedOut: there were too many wrong codes before.
        consensus.errors.Unavailable: there is no leader, so the node cannot check that the code is unused.
    """
    factor = find_second_factor(call.state, user.id)
    if factor is None:
        return login_tokens.PASSWORD_LOGIN
    if not code:
        raise CodeRequired("code: expected the code of your authenticator app, or a recovery code")
    try:
        proof = await verify_code(call, factor, code)
        await _propose_without_identity(call, user.id, UseCode(user.id, proof))
    except PermissionDenied as error:
        refusal = AuthenticationFailed(error.message)
        call.services.journal.add_record(
            user_id=user.id, address=call.address, action="code", target="", outcome=refusal.code, message=error.message
        )
        raise refusal from None
    return "recovery-code" if proof.recovery_hash else "totp"


async def verify_code(call: Call, factor: SecondFactor, code: str) -> Proof:
    """Verify a TOTP or recovery code, and return a `Proof` that the caller must consume in a Raft command.

    A wrong code counts towards the lockout. Raises PermissionDenied for a wrong code, LockedOut after too many, and
    Conflict if the secret cannot be decrypted.
    """
    if (recovery_hash := totp.hash_recovery_code(code)) in factor.recovery_hashes:
        return Proof(factor_id=factor.id, recovery_hash=recovery_hash)
    if call.now_s < factor.locked_until_s:
        raise LockedOut(factor.locked_until_s - call.now_s, "codes")
    try:
        secret = call.deps.unseal(factor.secret_sealed)
    except CryptoError:
        raise Conflict(
            "the cluster was restored without the key to your 2FA secret: use a recovery code, or ask an admin for"
            f" `hivemind totp reset {factor.user_id}`"
        ) from None
    step = totp.find_matching_time_step(secret, code, call.now_s)
    if step is None:
        await _propose_without_identity(call, factor.user_id, CountWrongCode(factor.user_id))
        raise PermissionDenied("code: this one is wrong; if the next one fails too, check the clock of your device")
    return Proof(factor_id=factor.id, step=step)


def raise_if_code_refused(call: Call, user_id: str, outcome: AnyOutcome) -> None:
    """Raise the matching API error if `outcome` says that a command with a 2FA code was rejected."""
    if outcome == LOCKED:
        factor = call.state.second_factors.get(user_id)
        raise LockedOut(0.0 if factor is None else factor.locked_until_s - call.now_s, "codes")
    if isinstance(outcome, Refusal):
        raise translate_refusal(outcome)


async def _propose_without_identity(call: Call, user_id: str, command: AnyCommand) -> None:
    """Propose a command without attaching the request's identity or Idempotency-Key.

    A login has no identity yet, and reusing an Idempotency-Key must not stop a wrong guess from being counted.
    """
    await call.confirm_state_current()
    committed = await call.deps.proposer.propose(command, timeout_s=call.deps.settings.propose_timeout_s)
    raise_if_code_refused(call, user_id, committed.outcome)

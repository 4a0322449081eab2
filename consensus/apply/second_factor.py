"""Applies commands for two-factor authentication: enrolment, one-time codes, recovery codes and lockout.

Code uses go through the Raft log, so each code works only once across the cluster.
"""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import (
    BeginSecondFactor,
    ConfirmSecondFactor,
    CountWrongCode,
    RemoveSecondFactor,
    ReplaceRecoveryCodes,
    UseCode,
)
from consensus.model.second_factor import Proof, SecondFactor, compute_lockout_s
from consensus.outcomes import AnyOutcome, Done, Refusal, RefusalCode, conflict, not_found
from consensus.queries.security.two_factor import find_second_factor

LOCKED = Refusal(code=RefusalCode.DENIED, message="there were too many wrong codes")
USED = Refusal(code=RefusalCode.DENIED, message="code: this one was used already; expected the next one")
_IS_ON = conflict("the second factor is on already; to change the device, turn it off first")
_REPLACED = conflict("the second factor was removed or replaced meanwhile")


def begin_enrolment(draft: Draft, command: BeginSecondFactor) -> AnyOutcome:
    if command.user_id not in draft.state.users:
        return not_found("user", command.user_id)
    if find_second_factor(draft.state, command.user_id) is not None:
        return _IS_ON
    draft.put(SecondFactor(user_id=command.user_id, id=command.factor_id, secret_sealed=command.secret_sealed))
    return Done()


def confirm_enrolment(draft: Draft, command: ConfirmSecondFactor) -> AnyOutcome:
    if find_second_factor(draft.state, command.user_id) is not None:
        return _IS_ON
    factor = _consume_code(draft, draft.state.second_factors.get(command.user_id), command.proof)
    if isinstance(factor, Refusal):
        return factor
    draft.put(
        replace(
            factor,
            is_confirmed=True,
            recovery_hashes=command.recovery_hashes,
            kept_token_id=command.token_id,
            kept_version=_invalidate_user_tokens(draft, command.user_id),
        )
    )
    return Done()


def consume_one_time_code(draft: Draft, command: UseCode) -> AnyOutcome:
    factor = _consume_code(draft, find_second_factor(draft.state, command.user_id), command.proof)
    if isinstance(factor, Refusal):
        return factor
    draft.put(factor)
    return Done()


def count_wrong_code(draft: Draft, command: CountWrongCode) -> AnyOutcome:
    factor = draft.state.second_factors.get(command.user_id)
    if factor is None:
        return _REPLACED
    if draft.time_s < factor.locked_until_s:
        return LOCKED
    wait_s = compute_lockout_s(factor.wrong_codes + 1)
    draft.put(replace(factor, wrong_codes=factor.wrong_codes + 1, locked_until_s=wait_s and draft.time_s + wait_s))
    return Done()


def replace_recovery_codes(draft: Draft, command: ReplaceRecoveryCodes) -> AnyOutcome:
    factor = _consume_code(draft, find_second_factor(draft.state, command.user_id), command.proof)
    if isinstance(factor, Refusal):
        return factor
    draft.put(replace(factor, recovery_hashes=command.recovery_hashes))
    return Done()


def remove(draft: Draft, command: RemoveSecondFactor) -> AnyOutcome:
    if command.user_id not in draft.state.users:
        return not_found("user", command.user_id)
    factor = find_second_factor(draft.state, command.user_id)
    if factor is None:
        return conflict(f"user {command.user_id!r} has no second factor")
    if command.proof is not None and isinstance(refusal := _consume_code(draft, factor, command.proof), Refusal):
        return refusal
    delete_user_factor(draft, command.user_id)
    _invalidate_user_tokens(draft, command.user_id)
    return Done()


def delete_user_factor(draft: Draft, user_id: str) -> None:
    """Delete the user's second factor, if there is one."""
    if user_id in draft.state.second_factors:
        draft.delete(SecondFactor, user_id)


def clear_lockout(draft: Draft, user_id: str) -> None:
    """Clear a user's 2FA lockout after a password change, which shuts out whoever was guessing codes."""
    factor = draft.state.second_factors.get(user_id)
    if factor is not None and factor.wrong_codes:
        draft.put(replace(factor, wrong_codes=0, locked_until_s=0.0))


def _consume_code(draft: Draft, factor: SecondFactor | None, proof: Proof) -> SecondFactor | Refusal:
    """Return `factor` with the code marked as used, or a refusal if the code was used or the user is locked out."""
    if factor is None or factor.id != proof.factor_id:
        return _REPLACED
    unlocked = replace(factor, wrong_codes=0, locked_until_s=0.0)
    # Recovery codes cannot be guessed, so they work even while someone else's guesses have locked the user out.
    if proof.recovery_hash:
        others = tuple(each for each in factor.recovery_hashes if each != proof.recovery_hash)
        return USED if others == factor.recovery_hashes else replace(unlocked, recovery_hashes=others)
    if draft.time_s < factor.locked_until_s:
        return LOCKED
    return USED if proof.step <= factor.last_step else replace(unlocked, last_step=proof.step)


def _invalidate_user_tokens(draft: Draft, user_id: str) -> int:
    """Invalidate the user's tokens by incrementing the credentials version, and return the new version."""
    user = draft.state.users[user_id]
    draft.put(replace(user, credentials_version=user.credentials_version + 1))
    return user.credentials_version + 1

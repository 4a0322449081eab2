"""Two-factor authentication: time-based one-time passwords (TOTP), and recovery codes for a lost device."""

from typing import Annotated

from msgspec import Meta, Struct

GUESSES_BEFORE_LOCKOUT = 5
INITIAL_LOCKOUT_S = 30.0
MAX_LOCKOUT_S = 3600.0
"""The longest lockout after wrong codes. It limits an attacker to 24 guesses a day. Since three codes in a million are
valid at any time, such guessing succeeds once in 38 years.
"""


class AuthSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Authentication settings. Each field is a separate setting with a user-facing description."""

    require_totp: Annotated[
        bool, Meta(description="whether users with a password must set up a second factor before anything else")
    ] = False


class Proof(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A one-time code that a node has verified. The state machine then checks that it has not been used.

    Attributes:
        factor_id: the `SecondFactor.id` against which the node verified the code.
        step: the TOTP time step of a code from the user's device, or 0.
        recovery_hash: the hash of a recovery code, or "".
    """

    factor_id: str
    step: int = 0
    recovery_hash: str = ""


class SecondFactor(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A user's TOTP secret, with its recovery codes and lockout state.

    Attributes:
        id: unique for each secret, and unchanged when the secret is re-encrypted with another key.
        is_confirmed: whether the user has entered a first valid code. Until then, the password alone is enough.
        last_step: the time step of the last accepted code. Only codes from later steps are accepted.
        recovery_hashes: the SHA-256 hashes of the unused recovery codes, which have 80 random bits each.
        wrong_codes: the number of wrong codes, across all nodes, since the last valid code or password change.
        locked_until_s: the Unix time until which only recovery codes are accepted.
        kept_token_id: the token of the request that confirmed the secret. Confirming revokes all of the user's other
            tokens; this token stays valid while the user's credentials version equals `kept_version`.
    """

    user_id: str
    id: str
    secret_sealed: bytes
    is_confirmed: bool = False
    last_step: int = 0
    recovery_hashes: tuple[str, ...] = ()
    wrong_codes: int = 0
    locked_until_s: float = 0.0
    kept_token_id: str = ""
    kept_version: int = 0


def compute_lockout_s(wrong_codes: int) -> float:
    """Return the lockout time after this many consecutive wrong codes."""
    if wrong_codes < GUESSES_BEFORE_LOCKOUT:
        return 0.0
    return min(MAX_LOCKOUT_S, INITIAL_LOCKOUT_S * 2.0 ** min(wrong_codes - GUESSES_BEFORE_LOCKOUT, 16))

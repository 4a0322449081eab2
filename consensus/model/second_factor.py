"""The second factor of a user's login: time-based codes (TOTP), with recovery codes for a lost device."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

FREE_GUESSES = 5
FIRST_WAIT_S = 30.0
LONGEST_WAIT_S = 3600.0
"""Three of a million codes are right at a time, so 24 guesses a day succeed once in 38 years."""


class AuthSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Each field is a separate setting, whose description is for users."""

    require_totp: Annotated[
        bool, Meta(description="whether users with a password must set up a second factor before anything else")
    ] = False


class Proof(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A code that a node has found right. The state machine decides whether it is still unused.

    Attributes:
        factor_id: the `SecondFactor.id` against which the node has checked the code.
        step: the time step of a code from the device, or 0.
        recovery_hash: the hash of a recovery code, or "".
    """

    factor_id: str
    step: int = 0
    recovery_hash: str = ""


class SecondFactor(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A secret that a user's device shares with the cluster.

    Attributes:
        id: differs for each secret, and stays when the secret is sealed with another key.
        is_confirmed: whether the user has shown a first code. Until then, the password alone is enough.
        last_step: the time step of the last accepted code. Only later ones are accepted.
        recovery_hashes: SHA-256 of the unused recovery codes, which have 80 random bits each.
        wrong_codes: how many came since the last right one or the last new password, at all nodes together.
        locked_until_s: Unix time until which only recovery codes are accepted.
        kept_token_id: the token of the request that confirmed the secret. That ended all other tokens of the user; this
            one holds while the user's credentials have `kept_version`.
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


def compute_wait_s(wrong_codes: int) -> float:
    """Return how long no code is accepted after this many wrong ones in a row."""
    if wrong_codes < FREE_GUESSES:
        return 0.0
    return min(LONGEST_WAIT_S, FIRST_WAIT_S * 2.0 ** min(wrong_codes - FREE_GUESSES, 16))

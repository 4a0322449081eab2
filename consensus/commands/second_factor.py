"""The second factors of users."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.second_factor import Proof


class BeginSecondFactor(Command, frozen=True):
    """Stores a secret that waits for its first code, in place of an earlier one that still waits."""

    user_id: str
    factor_id: str
    secret_sealed: bytes


class ConfirmSecondFactor(Command, frozen=True):
    """Turns the second factor on, and ends all tokens of the user but `token_id`."""

    user_id: str
    proof: Proof
    recovery_hashes: tuple[str, ...]
    token_id: str = ""


class UseCode(Command, frozen=True):
    """Uses up the code of a login."""

    user_id: str
    proof: Proof


class CountWrongCode(Command, frozen=True):
    """Counts a guess. While the user must wait, it is refused as a right code is, so the answers do not differ."""

    user_id: str


class ReplaceRecoveryCodes(Command, frozen=True):
    user_id: str
    proof: Proof
    recovery_hashes: tuple[str, ...]


class RemoveSecondFactor(Command, frozen=True):
    """Turns the second factor off, and ends the user's tokens. An admin's reset has no `proof`."""

    user_id: str
    proof: Proof | None = None

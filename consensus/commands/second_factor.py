"""Raft commands for users' two-factor authentication (2FA)."""

from consensus.commands.base import Command
from consensus.model.second_factor import Proof


class BeginSecondFactor(Command, frozen=True):
    """Store a 2FA secret that awaits confirmation by its first code, replacing any unconfirmed one."""

    user_id: str
    factor_id: str
    secret_sealed: bytes


class ConfirmSecondFactor(Command, frozen=True):
    """Enable 2FA, and revoke all of the user's tokens except `token_id`."""

    user_id: str
    proof: Proof
    recovery_hashes: tuple[str, ...]
    token_id: str = ""


class UseCode(Command, frozen=True):
    """Mark the code of a login as used, so that it cannot be reused."""

    user_id: str
    proof: Proof


class CountWrongCode(Command, frozen=True):
    """Count a wrong 2FA code.

    While the user is locked out, this is rejected just like a correct code, so that the responses reveal nothing.
    """

    user_id: str


class ReplaceRecoveryCodes(Command, frozen=True):
    user_id: str
    proof: Proof
    recovery_hashes: tuple[str, ...]


class RemoveSecondFactor(Command, frozen=True):
    """Disable 2FA, and revoke the user's tokens. A reset by an admin has no `proof`."""

    user_id: str
    proof: Proof | None = None

"""Users and their credentials."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.user import ApiKey, User


class CreateUser(Command, frozen=True):
    user: User


class UpdateUser(Command, frozen=True):
    """Replaces a user's password hash or role, and makes the tokens issued before invalid.

    Attributes:
        revoke_keys: whether the user's API keys are deleted, too.
    """

    user_id: str
    password_hash: str | None = None
    role: str | None = None
    revoke_keys: bool = False


class DeleteUser(Command, frozen=True, omit_defaults=True):
    """Deletes a user. `heir`: the id of the user who gets all that acts for them; "" for nobody."""

    user_id: str
    heir: str = ""


class CreateApiKey(Command, frozen=True):
    key: ApiKey


class DeleteApiKey(Command, frozen=True):
    """Deletes a key, and the keys and join tokens that were created with it."""

    key_id: str


class RevokeToken(Command, frozen=True):
    """`keeps_expired`: the proposer doubts its clock, so the revocations that seem to have expired stay."""

    token_id: str
    expires_at_s: float
    keeps_expired: bool = False

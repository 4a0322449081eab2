"""Raft commands that manage users and their credentials."""

from consensus.commands.base import Command
from consensus.model.user import ApiKey, User


class CreateUser(Command, frozen=True):
    user: User


class UpdateUser(Command, frozen=True):
    """Replace a user's password hash or role, and invalidate the user's existing tokens.

    Attributes:
        revoke_keys: whether the user's API keys are deleted, too.
    """

    user_id: str
    password_hash: str | None = None
    role: str | None = None
    revoke_keys: bool = False


class DeleteUser(Command, frozen=True, omit_defaults=True):
    """Delete a user. `heir` is the id of the user who takes over the objects that act on their behalf, or ""."""

    user_id: str
    heir: str = ""


class CreateApiKey(Command, frozen=True):
    key: ApiKey


class DeleteApiKey(Command, frozen=True):
    """Delete an API key, along with the keys and join tokens that were created with it."""

    key_id: str


class RevokeToken(Command, frozen=True):
    """Revoke a token until it expires.

    `keeps_expired` is set if the proposer distrusts its clock. Revocations that appear to have expired are then kept.
    """

    token_id: str
    expires_at_s: float
    keeps_expired: bool = False

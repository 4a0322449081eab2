"""Raft commands that manage versioned secrets."""

from consensus.commands.base import Command
from consensus.model.ownership import AuthorRights
from consensus.model.secret import SealedValue, Secret


class CreateSecret(Command, frozen=True):
    """Create a secret at version 1."""

    row: Secret
    value: SealedValue
    author_rights: AuthorRights | None = None


class UpdateSecret(Command, frozen=True):
    """Change the fields of a secret that are set.

    `value` becomes version `version`. The command is rejected if that is not the next version, because the value is
    encrypted for that number. `approve` is the number of a stored version that an admin approves.
    """

    name: str
    by: str
    version: int = 0
    value: SealedValue | None = None
    description: str | None = None
    labels: dict[str, str] | None = None
    host: str | None = None
    username: str | None = None
    author_rights: AuthorRights | None = None
    approve: int | None = None


class DeleteSecret(Command, frozen=True):
    """Delete a secret with all of its versions. Rejected while an app or job uses it."""

    name: str

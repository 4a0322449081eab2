"""Raft commands that manage versioned config files."""

from consensus.commands.base import Command
from consensus.model.config_file import ConfigFile
from consensus.model.ownership import AuthorRights


class CreateConfigFile(Command, frozen=True):
    """Create a config file at version 1."""

    row: ConfigFile
    content: bytes
    author_rights: AuthorRights | None = None


class UpdateConfigFile(Command, frozen=True):
    """Change the fields that are set. `content` becomes a new version, unless it equals the newest one.

    `approve` is the number of a stored version that an admin approves.
    """

    name: str
    by: str
    content: bytes | None = None
    description: str | None = None
    labels: dict[str, str] | None = None
    author_rights: AuthorRights | None = None
    approve: int | None = None


class DeleteConfigFile(Command, frozen=True):
    """Delete a config file with all of its versions. Rejected while an app or job uses it."""

    name: str

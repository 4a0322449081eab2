"""Config files."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.config_file import ConfigFile
from consensus.model.ownership import AuthorRights


class CreateConfigFile(Command, frozen=True):
    """Creates a config file with version 1."""

    row: ConfigFile
    content: bytes
    author_rights: AuthorRights | None = None


class UpdateConfigFile(Command, frozen=True):
    """Changes the fields that are set. `content` becomes the next version, unless it is that of the newest.

    `approve`: a stored version that an admin vouches for.
    """

    name: str
    by: str
    content: bytes | None = None
    description: str | None = None
    labels: dict[str, str] | None = None
    author_rights: AuthorRights | None = None
    approve: int | None = None


class DeleteConfigFile(Command, frozen=True):
    """Deletes a config file with all versions. Refused while an app or job uses it."""

    name: str

"""Secrets."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.ownership import AuthorRights
from consensus.model.secret import SealedValue, Secret


class CreateSecret(Command, frozen=True):
    """Creates a secret with version 1."""

    row: Secret
    value: SealedValue
    author_rights: AuthorRights | None = None


class UpdateSecret(Command, frozen=True):
    """Changes the fields that are set. `value` becomes version `version`, and is refused if that is not the next one:
    it is sealed for this number. `approve`: a stored version that an admin vouches for."""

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
    """Deletes a secret with all versions. Refused while an app or job uses it."""

    name: str

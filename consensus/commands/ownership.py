"""Commands about the owners of objects."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.ownership import AuthorRights, Ownership


class SetOwnership(Command, frozen=True):
    """Gives an object its owner and its power over nodes.

    `author_rights`: for a pipeline whose settings the owner now answers for; None leaves them.
    """

    row: Ownership
    author_rights: AuthorRights | None = None

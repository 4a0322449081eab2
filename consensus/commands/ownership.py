"""The Raft command that sets the owner of an object."""

from consensus.commands.base import Command
from consensus.model.ownership import AuthorRights, Ownership


class SetOwnership(Command, frozen=True):
    """Set an object's owner, and how much access to nodes the object has.

    If the object is a pipeline, `author_rights` replaces the permissions with which its settings are applied. None
    leaves those permissions unchanged.
    """

    row: Ownership
    author_rights: AuthorRights | None = None

"""Raft commands for join tokens that expire, or that only some nodes may use."""

from msgspec import field

from consensus.commands.base import Command, CreateRow, DeleteRow
from consensus.model.join_token import JoinToken


class CreateJoinToken(CreateRow[JoinToken], frozen=True):
    row: JoinToken = field(name="token")


class DeleteJoinToken(DeleteRow[JoinToken], frozen=True):
    pass


class UseJoinToken(Command, frozen=True):
    """Record that a node joins with the token. Rejected if the token has expired or reached its use limit."""

    token_id: str
    node_id: str

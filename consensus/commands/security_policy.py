"""Raft commands that create, update and delete security policies."""

from consensus.commands.base import CreateRow, DeleteRow, UpdateRow
from consensus.model.security_policy import SecurityPolicy


class CreateSecurityPolicy(CreateRow[SecurityPolicy], frozen=True):
    pass


class UpdateSecurityPolicy(UpdateRow[SecurityPolicy], frozen=True):
    """Replace a security policy. This can also override the built-in policy `default`."""


class DeleteSecurityPolicy(DeleteRow[SecurityPolicy], frozen=True):
    """Delete a security policy. Deleting `default` restores the built-in policy."""

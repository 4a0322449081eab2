"""Raft commands that create, update and delete network services."""

from consensus.commands.base import Command
from consensus.model.namespace import DEFAULT
from consensus.model.service import ServiceChange


class CreateService(ServiceChange, Command, frozen=True, kw_only=True):
    """Create a service that exists independently of apps."""

    name: str
    namespace: str = DEFAULT


class UpdateService(ServiceChange, Command, frozen=True, kw_only=True, forbid_unknown_fields=False):
    """Change the service's settings that are not None."""

    name: str


class DeleteService(Command, frozen=True):
    """Delete a service. Rejected while an app uses it."""

    name: str

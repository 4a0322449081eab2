"""Raft commands that manage OpenID Connect providers, and record their users' logins."""

from consensus.commands.base import Command, CreateRow, DeleteRow, UpdateRow
from consensus.model.login_provider import LoginProvider


class CreateLoginProvider(CreateRow[LoginProvider], frozen=True):
    pass


class UpdateLoginProvider(UpdateRow[LoginProvider], frozen=True):
    pass


class DeleteLoginProvider(DeleteRow[LoginProvider], frozen=True):
    pass


class RecordProviderLogin(Command, frozen=True, kw_only=True):
    """Record a login through a provider: create the user, set their groups and tenants, or suspend them.

    Attributes:
        name: the person's name at the provider, from which a new user's name is derived.
        credentials_version: the credentials version for a new user.
        flow_id: identifies the login flow. Reusing it is rejected until `flow_expires_at_s`.
    """

    issuer: str
    subject: str
    name: str
    provider_groups: tuple[str, ...]
    credentials_version: int
    flow_id: str
    flow_expires_at_s: float

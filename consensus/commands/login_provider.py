"""OpenID Connect providers, and the logins of their users."""

from __future__ import annotations

from consensus.commands.base import Command, CreateRow, DeleteRow, UpdateRow
from consensus.model.login_provider import LoginProvider


class CreateLoginProvider(CreateRow[LoginProvider], frozen=True):
    pass


class UpdateLoginProvider(UpdateRow[LoginProvider], frozen=True):
    pass


class DeleteLoginProvider(DeleteRow[LoginProvider], frozen=True):
    pass


class RecordProviderLogin(Command, frozen=True, kw_only=True):
    """A provider has vouched for a person. Creates the user, sets their groups and tenants, or suspends them.

    Attributes:
        name: the person's name at the provider, of which a new user's name is made.
        credentials_version: of a new user.
        flow_id: refused a second time until `flow_expires_at_s`.
    """

    issuer: str
    subject: str
    name: str
    provider_groups: tuple[str, ...]
    credentials_version: int
    flow_id: str
    flow_expires_at_s: float

"""Commands about the responses of domains."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.domain_health import DomainReport


class ReportDomains(Command, frozen=True):
    """Replaces a node's observations of some domains."""

    node_id: str
    reports: tuple[DomainReport, ...]


class SetDomainPage(Command, frozen=True, omit_defaults=True):
    """Changes the `DomainPage` of a domain in some of its apps. None leaves a field as it is."""

    domain: str
    apps: tuple[str, ...]
    html: str | None = None
    maintenance: bool | None = None

"""Raft commands that record how domains respond, and set their custom and maintenance pages."""

from consensus.commands.base import Command
from consensus.model.domain_health import DomainReport


class ReportDomains(Command, frozen=True):
    """Replace a node's observations of some domains."""

    node_id: str
    reports: tuple[DomainReport, ...]


class SetDomainPage(Command, frozen=True, omit_defaults=True):
    """Change a domain's `DomainPage` in the given apps. A field that is None stays unchanged."""

    domain: str
    apps: tuple[str, ...]
    html: str | None = None
    maintenance: bool | None = None

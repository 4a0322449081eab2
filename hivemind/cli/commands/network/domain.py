"""``hivemind domain …``."""

from __future__ import annotations

import click

from hivemind.cli.templates.rows import Row
from hivemind.cli.templates.verbs import add_list, add_request

_COLUMNS = {
    "DOMAIN": "name",
    "APPS": "apps",
    "CERTIFICATE": "certificate.status",
    "EXPIRES": "certificate.expires_at",
    "NODES": "answering",
    "MESSAGE": "message",
}


@click.group()
def domain() -> None:
    """Show the domains of apps, and why one does not answer.

    \b
    hivemind run --name web --domain shop.example.com=80 nginx
    hivemind domain info shop.example.com
    """


def _add_answering(row: Row) -> Row:
    apps = row["apps"] or ["(dashboard and API)"]
    return {**row, "apps": apps, "answering": f"{row['answering_nodes']}/{row['nodes']}"}


add_list(domain, "/domains", "domains", _COLUMNS, "List the domains.", row=_add_answering)
add_request(domain, "info", "GET", "/domains/{name}", "Show a domain with its routes, certificate and nodes.")

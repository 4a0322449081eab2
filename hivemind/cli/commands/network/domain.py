"""``hivemind domain …``."""

from __future__ import annotations

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.seconds import Seconds
from hivemind.cli.templates.rows import Row
from hivemind.cli.templates.verbs import add_list, add_request
from hivemind.terminal.remarks import print_remark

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
    """Manage the domains of apps, and show why one does not answer.

    \b
    hivemind run --name web --domain shop.example.com=80 nginx:1.29
    hivemind domain info shop.example.com
    """


def _add_answering(row: Row) -> Row:
    apps = row["apps"] or ["(dashboard and API)"]
    return {**row, "apps": apps, "answering": f"{row['answering_nodes']}/{row['nodes']}"}


add_list(domain, "/domains", "domains", _COLUMNS, "List the domains.", row=_add_answering)
add_request(domain, "info", "GET", "/domains/{name}", "Show a domain with its routes, certificate and nodes.")


@domain.command()
@click.argument("route", metavar="[http://]DOMAIN[/PATH][=PORT]")
@click.argument("app")
@click.option(
    "--login",
    "groups",
    multiple=True,
    metavar="GROUP",
    help="Admit only the members of this group, after the cluster's login (repeatable).",
)
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the update of the app.")
@click.option("--timeout", type=Seconds(), default=300.0, show_default=True, help="Seconds to wait for the update.")
@pass_session
def add(session: Session, route: str, app: str, groups: tuple[str, ...], detach: bool, timeout: float) -> None:
    """Let APP answer a domain, besides those that it has. PORT is the port of its containers.

    Example: hivemind domain add www.example.com=80 web -n shop
    """
    # Imported here, because the flags of `app update` take long.
    from consensus.model.app_spec import STACK_LABEL
    from hivemind.cli.commands.apps.update import roll_out
    from hivemind.cli.specs.route_forms import add_domains

    spec = session.run(lambda client: client.app_spec(app))
    before = spec.get("routes") or []
    add_domains(spec, [route])
    (new,) = spec["routes"]
    if groups:
        new["login"] = {"groups": list(groups)}
    place = new["domain"], new.get("path", "/")
    spec["routes"] = [*(each for each in before if (each["domain"], each.get("path", "/")) != place), new]
    if stack := (spec.get("labels") or {}).get(STACK_LABEL):
        print_remark(f"warning: the next deploy of stack {stack} removes the domain, unless its compose file has it")
    roll_out(session.narrow_to(spec), spec, detach, timeout)

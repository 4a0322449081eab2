"""``hivemind domain …``."""

from __future__ import annotations

from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from pathlib import Path

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.seconds import Seconds
from hivemind.cli.templates.rows import Row
from hivemind.cli.templates.verbs import add_list, add_request
from hivemind.client.address import path_part
from hivemind.terminal.remarks import print_remark

_COLUMNS = {
    "DOMAIN": "name",
    "STATUS": "status",
    "APPS": "apps",
    "CERTIFICATE": "certificate.status",
    "EXPIRES": "certificate.expires_at",
    "NODES": "answering",
    "MESSAGE": "message",
}


@click.group()
def domain() -> None:
    """Manage app domains, and diagnose why one does not respond.

    \b
    hivemind run --name web --domain shop.example.com=80 nginx:1.29
    hivemind domain info shop.example.com
    """


def _add_answering(row: Row) -> Row:
    apps = row["apps"] or ["(dashboard and API)"]
    return {"status": None, **row, "apps": apps, "answering": f"{row['answering_nodes']}/{row['nodes']}"}


add_list(domain, "/domains", "domains", _COLUMNS, "List domains.", row=_add_answering)
add_request(domain, "info", "GET", "/domains/{name}", "Show a domain with its routes, certificate and nodes.")


@domain.command()
@click.argument("route", metavar="[http://]DOMAIN[/PATH][=PORT]")
@click.argument("app")
@click.option(
    "--login",
    "groups",
    multiple=True,
    metavar="GROUP",
    help="Require a cluster login and membership of this group (repeatable).",
)
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the app's update.")
@click.option("--timeout", type=Seconds(), default=300.0, show_default=True, help="Time to wait for the update.")
@pass_session
def add(session: Session, route: str, app: str, groups: tuple[str, ...], detach: bool, timeout: float) -> None:
    """Add a domain to APP. PORT is the container port.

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


def _read_page(file: Path) -> str:
    from hivemind.cli.inputs.data_source import read_file

    data = read_file(file)
    try:
        text = data.decode("utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise click.BadParameter(f"expected HTML in UTF-8, but byte {error.start} is not", param_hint="FILE") from None
    if not text.strip():
        raise click.BadParameter("expected HTML, got an empty file", param_hint="FILE")
    return text


def _update(session: Session, name: str, changes: dict[str, object]) -> None:
    session.ask(lambda client: client.patch(f"/domains/{path_part(name)}", changes))


@domain.command()
@click.argument("name", metavar="DOMAIN")
@click.argument("switch", type=click.Choice(["on", "off"]))
@pass_session
def maintenance(session: Session, name: str, switch: str) -> None:
    """Turn maintenance mode on or off: DOMAIN serves its maintenance page with status 503. Deploys do not turn it off.

    Example: hivemind domain maintenance shop.example.com on
    """
    _update(session, name, {"maintenance": switch == "on"})
    click.echo(f"{name} is in maintenance" if switch == "on" else f"{name} is out of maintenance")


@domain.command()
@click.argument("name", metavar="DOMAIN")
@click.argument("file", required=False, type=click.Path(path_type=Path, allow_dash=True))
@click.option("--reset", is_flag=True, help="Restore the built-in page.")
@pass_session
def page(session: Session, name: str, file: Path | None, reset: bool) -> None:
    """Set the HTML page that DOMAIN serves during maintenance, or while no replica is available.

    Example: hivemind domain page shop.example.com sorry.html
    """
    if (file is not None) == reset:
        raise click.UsageError("expected either FILE or --reset")
    _update(session, name, {"page": "" if file is None else _read_page(file)})
    click.echo(f"{name} has {'the built-in page' if file is None else 'your page'}")

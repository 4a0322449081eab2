"""The ``hivemind domain`` commands, which add and remove app domains, and manage their maintenance pages."""

from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from functools import partial
from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.specs.manual_change_warning import find_owning_stack
from hivemind.cli.templates.list_view import Row
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.client.address import path_part
from hivemind.client.errors import ApiError
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from consensus.model.http_route import normalize_domain_to_ascii, selector_matches_route
lazy from hivemind.cli.commands.apps.update import update_app_and_wait
lazy from hivemind.cli.commands.network.home_page import print_home_page_http_status
lazy from hivemind.cli.commands.stacks.settings import fetch_stack_settings, submit_stack_settings_change
lazy from hivemind.cli.inputs.secret_and_config_input import read_file
lazy from hivemind.cli.specs.route_syntax import apply_domain_flags
lazy from hivemind.client import Client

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
    hivemind run --name web --domain shop.example.com=80 nginx:1.30
    hivemind domain info shop.example.com
    """


def _add_serving_nodes_column(row: Row) -> Row:
    apps = row["apps"] or ["(dashboard and API)"]
    return {"status": None, **row, "apps": apps, "answering": f"{row['answering_nodes']}/{row['nodes']}"}


add_list_command(domain, "/domains", "domains", _COLUMNS, "List domains.", row=_add_serving_nodes_column)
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
@click.option("--save", is_flag=True, help="Save the domain in the stack's settings, so that every deploy keeps it.")
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the app's update.")
@click.option("--timeout", type=DurationType(), default=300.0, show_default=True, help="Time to wait for the update.")
@pass_session
def add(
    session: Session, route: str, app: str, groups: tuple[str, ...], save: bool, detach: bool, timeout: float
) -> None:
    """Add a domain to APP. PORT is the container port. With --save, this reports the status of / in a stack's service.

    Example: hivemind domain add www.example.com=80 web -n shop --save
    """
    spec = session.run(lambda client: client.app_spec(app))
    before = spec.get("routes") or []
    stack = find_owning_stack(spec)
    if save and stack:
        spec["routes"] = [*_fetch_routes_of_removed_services(session, stack), *before]
    apply_domain_flags(spec, [route])
    (new,) = spec["routes"]
    if groups:
        new["login"] = {"groups": list(groups)}
    if save and stack:
        submit_stack_settings_change(
            session, stack, {"services": {spec["name"]: {"routes": [new]}}}, detach=detach, timeout=timeout
        )
        if not detach:
            print_home_page_http_status(session, stack, spec["name"], new)
        return
    place = new["domain"], new.get("path", "/")
    spec["routes"] = [*(each for each in before if (each["domain"], each.get("path", "/")) != place), new]
    if stack:
        print_note(
            f"warning: the next deploy of stack {stack} removes the domain, unless its compose file has it;"
            " add --save to keep it"
        )
    update_app_and_wait(session.with_namespace_of_spec(spec), spec, detach, timeout)


def _fetch_routes_of_removed_services(session: Session, stack: str) -> list[dict[str, Any]]:
    """Return the stack's saved routes whose service no longer exists.

    Reusing them lets a domain keep its options when it moves to another service. The port is dropped, because the new
    service may use another.
    """
    routes = (row["route"] for row in fetch_stack_settings(session, stack)["routes"] if row["unused"])
    return [{key: value for key, value in each.items() if key != "port"} for each in routes]


@domain.command()
@click.argument("route", metavar="DOMAIN[/PATH]")
@click.argument("app", required=False)
@click.option("--detach", "-d", is_flag=True, help="Do not wait for the app's update.")
@click.option("--timeout", type=DurationType(), default=300.0, show_default=True, help="Time to wait for the update.")
@pass_session
def rm(session: Session, route: str, app: str | None, detach: bool, timeout: float) -> None:
    """Remove a domain, or one of its paths, from APP and from its stack's settings.

    APP defaults to the app that serves it. A domain in the stack's files returns with the next deploy, unless
    you use `hivemind set --remove routes.DOMAIN`.

    Example: hivemind domain rm www.example.com
    """
    route = route.removeprefix("https://").removeprefix("http://")
    for stack, name in _find_services_with_route(session, route, app):
        if stack is not None:
            changes = {"services": {name: {"remove_routes": [route]}}}
            submit_stack_settings_change(session, stack, changes, detach=detach, timeout=timeout)
            continue
        spec = session.run(partial(_fetch_app_spec, name))
        routes = spec.get("routes") or []
        spec["routes"] = [
            each for each in routes if not selector_matches_route(route, each["domain"], each.get("path", "/"))
        ]
        if spec["routes"] == routes:
            raise click.ClickException(f"app {name} has no domain {route}")
        update_app_and_wait(session.with_namespace_of_spec(spec), spec, detach, timeout)


async def _fetch_app_spec(name: str, client: Client) -> dict[str, Any]:
    return dict(await client.app_spec(name))


def _find_services_with_route(session: Session, route: str, app: str | None) -> list[tuple[str | None, str]]:
    """Return (stack, service) for each service that has the route, or (None, app) for an app outside a stack."""
    try:
        if app is not None:
            names = [app]
        else:
            path = f"/domains/{path_part(normalize_domain_to_ascii(route.partition('/')[0]))}"
            found = session.ask(lambda client: client.get(path))
            served = (
                each
                for each in found["routes"]
                if selector_matches_route(route, found["name"], each["settings"].get("path", "/"))
            )
            names = list(dict.fromkeys(f"{each['namespace']}/{each['app']}" for each in served))
        specs = {name: session.run(partial(_fetch_app_spec, name)) for name in names}
    except ApiError as error:
        if error.status != 404 or session.namespace is None:
            raise
        # A saved route remains in the stack's settings after its service is gone.
        rows = fetch_stack_settings(session, session.namespace)["routes"]
        unused = (row for row in rows if row["unused"] and app in (None, row["service"]))
        services = {
            row["service"]
            for row in unused
            if selector_matches_route(route, row["route"]["domain"], row["route"].get("path", "/"))
        }
        if not services:
            raise
        return [(session.namespace, service) for service in sorted(services)]
    if not specs:
        raise click.ClickException(f"no app serves {route}; `hivemind domain info` shows the paths of a domain")
    return [
        (stack, spec["name"]) if (stack := find_owning_stack(spec)) else (None, name) for name, spec in specs.items()
    ]


def _read_html_page(file: Path) -> str:
    data = read_file(file)
    try:
        text = data.decode("utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig")
    except UnicodeDecodeError as error:
        raise click.BadParameter(f"expected HTML in UTF-8, but byte {error.start} is not", param_hint="FILE") from None
    if not text.strip():
        raise click.BadParameter("expected HTML, got an empty file", param_hint="FILE")
    return text


def _patch_domain(session: Session, name: str, changes: dict[str, object]) -> None:
    session.ask(lambda client: client.patch(f"/domains/{path_part(name)}", changes))


@domain.command()
@click.argument("name", metavar="DOMAIN")
@click.argument("switch", type=click.Choice(["on", "off"]))
@pass_session
def maintenance(session: Session, name: str, switch: str) -> None:
    """Turn maintenance mode on or off: DOMAIN serves its maintenance page with status 503. Deploys do not turn it off.

    Example: hivemind domain maintenance shop.example.com on
    """
    _patch_domain(session, name, {"maintenance": switch == "on"})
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
    _patch_domain(session, name, {"page": "" if file is None else _read_html_page(file)})
    click.echo(f"{name} has {'the built-in page' if file is None else 'your page'}")

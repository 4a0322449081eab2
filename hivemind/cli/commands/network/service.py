"""The ``hivemind service`` commands, which manage services and their load balancing."""

from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.inputs.spec_file import BODY_FILE, read_body
from hivemind.cli.specs.short_syntax import split_port_mode
from hivemind.cli.templates.list_view import Row
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.client.address import path_part
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {
    "NAME": "name",
    "ADDRESS": "virtual_ip",
    "APPS": "apps",
    "ENDPOINTS": "endpoint_count",
    "BALANCING": "load_balancing_strategy",
}
_STRATEGIES = ("round-robin", "weighted-round-robin", "random", "ip-hash", "least-connections")
_OPTIONS = (
    click.option("--file", "-f", type=BODY_FILE, help="YAML or JSON file with the request body."),
    click.option("--strategy", type=click.Choice(_STRATEGIES), help="Load balancing strategy."),
    click.option(
        "--affinity",
        type=click.Choice(["none", "client-ip"]),
        help="Sticky sessions: send each client to the same endpoint.",
    ),
    click.option("--affinity-timeout", help="Time to keep the affinity after the last connection, such as 30m."),
    click.option(
        "--prefer",
        type=click.Choice(["any", "local"]),
        help="local: prefer endpoints on the node that receives the request.",
    ),
    click.option("--proxy-protocol", type=click.Choice(["off", "v2"]), help="Send the client's address to endpoints."),
    click.option(
        "--weight",
        "weights",
        multiple=True,
        metavar="APP=N",
        help="Weight of an app deployed with --service (repeatable).",
    ),
    click.option(
        "--port",
        "ports",
        multiple=True,
        metavar="[HOST:]PORT[:TARGET][/PROTO]",
        help="Service port (repeatable). With ,mode=host, a node forwards HOST only to its own replicas.",
    ),
    click.option(
        "--endpoint",
        "endpoints",
        multiple=True,
        metavar="ADDRESS[:PORT]",
        help="Endpoint address (repeatable).",
    ),
)


_add_options = combine_options(_OPTIONS)


@click.group()
def service() -> None:
    """Manage services, which give apps a name and a virtual address."""


def _add_endpoint_count(row: Row) -> Row:
    return {**row, "endpoint_count": len(row["endpoints"])}


add_list_command(service, "/services", "services", _COLUMNS, "List services.", row=_add_endpoint_count)
add_request(service, "info", "GET", "/services/{name}", "Show a service and its endpoints.")


@service.command()
@click.argument("name")
@_add_options
@pass_session
def create(session: Session, name: str, **options: Any) -> None:
    """Create a service for fixed addresses, or for several apps."""
    body = {**_make_service_body(**options), "name": name}
    session = session.with_namespace_of_spec(body)
    print_in_output_format(session.output, session.ask(lambda client: client.post("/services", body)))


@service.command()
@click.argument("name")
@_add_options
@pass_session
def update(session: Session, name: str, **options: Any) -> None:
    """Update the given load balancing settings of a service."""
    body = _make_service_body(**options)
    session = session.with_namespace_of_spec(body)
    print_in_output_format(session.output, session.ask(lambda client: client.put(f"/services/{path_part(name)}", body)))


add_request(service, "delete", "DELETE", "/services/{name}", "Delete an unused service.")


def _make_service_body(
    file: Path | None,
    strategy: str | None,
    affinity: str | None,
    affinity_timeout: str | None,
    prefer: str | None,
    proxy_protocol: str | None,
    weights: tuple[str, ...],
    ports: tuple[str, ...],
    endpoints: tuple[str, ...],
) -> dict[str, Any]:
    given: dict[str, Any] = {
        "load_balancing_strategy": strategy,
        "session_affinity": affinity,
        "session_timeout": affinity_timeout,
        "prefer": prefer,
        "proxy_protocol": proxy_protocol,
        "weights": dict(map(_parse_weight, weights)) or None,
        "ports": [_parse_service_port(text) for text in ports] or None,
        "endpoints": [_parse_endpoint(text) for text in endpoints] or None,
    }
    base = {} if file is None else read_body(file)
    return {**base, **{key: value for key, value in given.items() if value is not None}}


def _parse_weight(text: str) -> tuple[str, int]:
    app, _, weight = text.rpartition("=")
    if not app or not weight.isdecimal():
        raise click.UsageError(f"--weight: expected APP=N, got {text!r}")
    return app, int(weight)


def _parse_service_port(text: str) -> dict[str, Any]:
    text, mode = split_port_mode("--port", text)
    numbers, _, protocol = text.partition("/")
    parts = numbers.split(":")
    # The target may be the name of a port.
    if not all(part.isdecimal() for part in parts[:2]) or len(parts) > 3 or not all(parts):
        raise click.UsageError(f"--port: expected [HOST:]PORT[:TARGET][/PROTO], got {text!r}")
    names = {1: ("port",), 2: ("host_port", "port"), 3: ("host_port", "port", "target_port")}[len(parts)]
    port: dict[str, Any] = dict(zip(names, (int(part) if part.isdecimal() else part for part in parts), strict=True))
    return {**port, **mode, **({"protocol": protocol} if protocol else {})}


def _parse_endpoint(text: str) -> dict[str, Any]:
    address, _, port = text.partition(":")
    if port and not port.isdecimal():
        raise click.UsageError(f"--endpoint: expected ADDRESS[:PORT], got {text!r}")
    return {"ip_address": address, **({"port": int(port)} if port else {})}

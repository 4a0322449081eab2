"""Parse the short route syntax, such as ``shop.example.com/api=8080``, in ``--domain`` and spec files."""

from collections.abc import Iterable
from typing import Any

import click

lazy from consensus.model.http_route import parse_route_shorthand

DOMAIN_OPTION = click.option(
    "--domain",
    "domains",
    multiple=True,
    metavar="[http://]DOMAIN[/PATH][=PORT]",
    help="Serve this domain on ports 80 and 443 of all nodes, with a TLS certificate; http:// for none (repeatable).",
)


def parse_route(where: str, text: str) -> dict[str, Any]:
    """Parse a route in the short syntax. Raises click.UsageError, prefixed with `where`."""
    try:
        return parse_route_shorthand(text)
    except ValueError as error:
        raise click.UsageError(f"{where}: {error}") from None


def expand_short_route_syntax(body: dict[str, Any]) -> None:
    """Expand the short syntax in the `routes` of the spec `body`, in place."""
    if isinstance(routes := body.get("routes"), list):
        body["routes"] = [
            parse_route(f"routes[{i}]", each) if isinstance(each, str) else each for i, each in enumerate(routes)
        ]
        _add_missing_route_ports(body, body["routes"])


def apply_domain_flags(body: dict[str, Any], domains: Iterable[str]) -> None:
    """Replace a spec's routes with the ``--domain`` values.

    A route that already exists keeps its other settings.

    Raises click.UsageError.
    """
    known = {(each["domain"], each.get("path", "/")): each for each in body.get("routes") or () if "domain" in each}
    routes = [parse_route("--domain", text) for text in domains]
    if routes:
        body["routes"] = [{**known.get((each["domain"], each.get("path", "/")), {}), **each} for each in routes]
        _add_missing_route_ports(body, routes)
        if not body.get("ports") and not all(each.get("redirect") for each in body["routes"]):
            example = f"{routes[0]['domain']}=80"
            raise click.UsageError(
                f"--domain: expected the port of the container with it or in --port, as in {example}"
            )


def _add_missing_route_ports(body: dict[str, Any], routes: Iterable[Any]) -> None:
    """Add to the spec's `ports` any container port that `routes` use but that is not listed yet."""
    ports = body.get("ports") or []
    if not isinstance(ports, list):
        return
    known = {port.get("container_port") for port in ports if isinstance(port, dict)}
    numbers = {each["port"] for each in routes if isinstance(each, dict) and isinstance(each.get("port"), int)}
    if added := sorted(numbers - known):
        body["ports"] = [*ports, *({"container_port": number} for number in added)]

"""The ``hivemind api`` command, which sends a raw request to any path of the API."""

import json
from pathlib import Path
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.spec_file import BODY_FILE, read_body

_METHODS = ("GET", "POST", "PUT", "PATCH", "DELETE")


@click.command("api")
@click.argument("words", metavar="[GET|POST|PUT|PATCH|DELETE] PATH", nargs=-1, required=True)
@click.option("--query", "-q", "queries", multiple=True, metavar="NAME=VALUE", help="Query parameter (repeatable).")
@click.option("--data", "-d", help="Request body as JSON.")
@click.option("--file", "-f", type=BODY_FILE, help="YAML or JSON file with the request body.")
@pass_session
def api_call(
    session: Session, words: tuple[str, ...], queries: tuple[str, ...], data: str | None, file: Path | None
) -> None:
    """Send an API request and print the response.

    PATH is relative to /api and may include a query string. /api/docs on any node lists all operations.

    Example: hivemind api POST /batch -f operations.yaml
    """
    method, path = ("GET", *words) if len(words) == 1 else words[:2]
    if method.upper() not in _METHODS or len(words) > 2:
        raise click.UsageError(f"expected a method and a path, such as GET /apps, got {' '.join(words)!r}")
    if data is not None and file is not None:
        raise click.UsageError("expected --data or --file, not both")
    params = dict(map(_parse_query_parameter, queries))
    if len(params) < len(queries):
        raise click.UsageError("--query: duplicate parameter")
    body = None if data is None else _parse_json(data)
    if file is not None:
        body = read_body(file)

    absolute = "/" + path.lstrip("/")
    click.echo(session.ask(lambda client: client.raw(method.upper(), absolute, body=body, params=params)))


def _parse_query_parameter(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not name or not equals:
        raise click.BadParameter(f"expected NAME=VALUE, got {text!r}", param_hint="--query")
    return name, value


def _parse_json(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError as error:
        raise click.BadParameter(f"expected JSON: {error}", param_hint="--data") from None

"""The ``hivemind app requests`` command, which shows the HTTP access log of an app's domains."""

import json
import time
from typing import Any

import click
lazy import trio

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.logs import parse_time_option
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format
from hivemind.terminal.table import escape_control_characters
lazy from hivemind.client import Client

_MAX_REQUESTS = 10_000
_PAUSE_S = 1.0
_OVERLAP_S = 5.0
"""How far successive polls overlap. Requests may be logged out of order, and clocks differ between machines."""


@click.command()
@click.argument("name")
@click.option("--follow", "-f", is_flag=True, help="Stream new requests until Ctrl-C.")
@click.option("--tail", "limit", type=click.IntRange(1, _MAX_REQUESTS), default=100, show_default=True, metavar="N")
@click.option(
    "--since", callback=parse_time_option, help="Only after this time: RFC 3339, Unix seconds, or relative such as 5m."
)
@click.option("--status", help="Only this status, such as 404, or class, such as 5xx.")
@click.option("--node", help="Only requests handled by this node.")
@pass_session
def requests(
    session: Session, name: str, follow: bool, limit: int, since: str | None, status: str | None, node: str | None
) -> None:
    """Show the access log of an app's domains.

    Each line has the time, client, request, status, response size, duration and container.
    """
    path = f"/apps/{path_part(name)}/requests"

    query = {"status": status, "node": node}

    async def print_all(client: Client) -> None:
        began_s = time.time()
        answer = await client.get(path, limit=limit, since=since, **query)
        for problem in answer["problems"]:
            print_note(f"The requests on {problem['node_id']} are missing: {problem['message']}")
        if not follow and session.output != "table":
            print_in_output_format(session.output, answer["requests"], {})
            return
        shown = _print_new_access_log_entries(session, answer["requests"], set())
        while follow:
            await trio.sleep(_PAUSE_S)
            since_s, began_s = began_s - _OVERLAP_S, time.time()
            answer = await client.get(path, limit=_MAX_REQUESTS, since=f"{since_s:.3f}", **query)
            shown = _print_new_access_log_entries(session, answer["requests"], shown)

    try:
        session.run(print_all)
    except KeyboardInterrupt:
        click.echo()


def _print_new_access_log_entries(session: Session, requests: list[dict[str, Any]], shown: set[str]) -> set[str]:
    """Print the access log entries that are not in `shown`, the set of entries already printed.

    Returns the set to pass as `shown` for the next poll.
    """
    lines = [json.dumps(request) for request in requests]
    for line, request in zip(lines, requests, strict=True):
        if line not in shown:
            click.echo(
                escape_control_characters(_format_access_log_entry(request)) if session.output == "table" else line
            )
    return set(lines)


def _format_access_log_entry(request: dict[str, Any]) -> str:
    answered = f"{request['status']} {request['size']}B {request['duration'] * 1000:.0f}ms"
    end = request["container_id"] or "no container"
    asked = f"{request['method']} {request['domain']}{request['path']}"
    return f"{request['time']} {request['client']} {asked} {answered} {end}"

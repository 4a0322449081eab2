"""The ``hivemind events`` command, which shows past cluster events and streams new ones."""

import json
import re
import time
from contextlib import aclosing
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.terminal.printing import format_yaml, print_in_output_format
from hivemind.terminal.table import escape_control_characters
lazy from api.http.timestamp_parsing import parse_time
lazy from consensus.encoding.timestamp import format_utc
lazy from consensus.model.sizes_and_durations import duration_s
lazy from hivemind.cli.templates.logs import note_if_time_zone_assumed
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests

_EVENT_ID = re.compile(r"\w+\.\d+\.\d+")


def _require_sort_by_time(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    """Accept kubectl's --sort-by flag if it asks for time order, in which events are always listed."""
    if value is not None and not value.lower().rstrip("}").endswith(("timestamp", "time")):
        raise click.BadParameter(f"expected .metadata.creationTimestamp, as events are sorted by time; got {value!r}")


@click.command()
@click.option("--follow", "-f", "--watch", "-w", is_flag=True, help="Stream new events until Ctrl-C.")
@click.option("--types", help="Comma-separated event types.")
@click.option("--resources", help="Comma-separated resources, such as app/web or node/node-1.")
@click.option("--since", help="Only events after this event ID, or since a time such as 10m (ago).")
@click.option("--until", help="Only events until a time, such as 5m (ago).")
@click.option("--all-namespaces", "-A", is_flag=True, hidden=True, expose_value=False)
@click.option("--sort-by", hidden=True, expose_value=False, callback=_require_sort_by_time)
@pass_session
def events(
    session: Session, follow: bool, types: str | None, resources: str | None, since: str | None, until: str | None
) -> None:
    """Show past events, or stream new ones with --follow."""
    is_id = since is not None and _EVENT_ID.fullmatch(since) is not None
    first, last = None if is_id else _parse_time_to_rfc3339(since), _parse_time_to_rfc3339(until)
    since = since if is_id else None

    async def past(client: AsyncRequests) -> str | None:
        """Print the past events, and return the ID of the newest one."""
        filters = {"types": types, "resources": resources, "since": since}
        rows = (await client.get("/events", limit=1000, **filters))["events"]
        times = [row["data"].get("timestamp") or "" for row in rows]
        found = [
            row
            for row, at in zip(rows, times, strict=True)
            if (first is None or at >= first) and (last is None or at <= last)
        ]
        if "=" in session.output and not follow:
            print_in_output_format(session.output, found)
        else:
            for event in found:
                _print_event(session.output, event)
        return rows[-1]["id"] if rows else since

    async def live(client: Client) -> None:
        begin = since if first is None else await past(client)
        stream = client.events(types=_split_comma_list(types), resources=_split_comma_list(resources), since=begin)
        async with aclosing(stream):
            async for event in stream:
                if event.type != "heartbeat":
                    _print_event(session.output, {"id": event.id, "type": event.type, "data": event.data})

    try:
        if follow:
            session.run(live)
        else:
            session.ask(past)
    except KeyboardInterrupt:
        click.echo()


def _parse_time_to_rfc3339(text: str | None) -> str | None:
    """Convert a time in any form that `logs` accepts to RFC 3339 in UTC. Raises click.UsageError."""
    if text is None:
        return None
    note_if_time_zone_assumed(text)
    try:
        return format_utc(time.time() - duration_s(text) if text[-1:] in tuple("smhd") else parse_time(text))
    except ValueError as error:
        raise click.UsageError(f"expected RFC 3339, Unix seconds, or a time ago such as 10m, got {text!r}") from error


def _split_comma_list(text: str | None) -> list[str]:
    return [part.strip() for part in (text or "").split(",") if part.strip()]


def _print_event(output: str, event: dict[str, Any]) -> None:
    if output == "yaml":
        click.echo("---\n" + format_yaml(event), nl=False)
        return
    if output == "json":
        click.echo(json.dumps(event))
        return
    if "=" in output:
        print_in_output_format(output, event)
        return
    data = event["data"]
    about = " ".join(
        f"{key}={value}"
        for key, value in data.items()
        if key not in ("timestamp", "container_id") and value not in (None, "")
    )
    # Collapse whitespace and escape control characters, because messages may span lines and contain a program's output.
    click.echo(
        f"{data.get('timestamp', '-')}  {event['type']:<26} {escape_control_characters(' '.join(about.split()))}"
    )

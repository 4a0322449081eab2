"""The flags and output shared by all ``logs`` commands.

A container's stdout is printed to stdout, and its stderr to stderr.
"""

import functools
import math
import os
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple
lazy from datetime import datetime

import click
from msgspec.structs import replace
lazy import trio

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.client.address import path_part
from hivemind.terminal.control_escaping import EscapingByteWriter
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from api.http.timestamp_parsing import parse_time
lazy from consensus.model.sizes_and_durations import duration_s
lazy from hivemind.cli.output.log_lines import LinePrefixer, LogMerger
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.client.models import Scalar

container_option = click.option("--container", "-c", help="Init container or sidecar (default: the main container).")
_MIN_FOLLOW_S = 2.0
_TIME_FORMAT_HELP = "RFC 3339, Unix seconds, or a time ago such as 5m"


def parse_time_option(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Convert a relative time such as ``5m`` to Unix seconds. Other values are passed on for the API to parse."""
    if value is None:
        return None
    if value[-1:] not in "smhd":
        note_if_time_zone_assumed(value)
        return value
    try:
        return f"{time.time() - duration_s(value):.3f}"
    except ValueError as error:
        raise click.BadParameter(f"expected {_TIME_FORMAT_HELP}, got {value!r}") from error


def note_if_time_zone_assumed(text: str) -> None:
    """Print a note if `text` is a time without a zone: it is read as UTC, while Docker users expect local time."""
    if text.replace(".", "", 1).isdigit():
        return  # Unix seconds, although 20260301 is also a date.
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return  # The option's own parser reports the error.
    if moment.tzinfo is None:
        print_note(f"The time is {moment.isoformat(' ')} UTC. Append an offset such as +01:00 for another zone.")


class _LineCountType(click.IntRange):
    """The click type of ``--tail``: a line count, or ``all`` (Docker) or -1 (kubectl) for no limit."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return None if value in ("all", "-1") else super().convert(value, param, ctx)


_OPTIONS = (
    click.option("--follow", "-f", is_flag=True, help="Follow the log output."),
    click.option(
        "--tail",
        "--lines",
        type=_LineCountType(min=0),
        metavar="N",
        help="Number of lines to show from the end of each container's logs; also -n N.",
    ),
    click.option("--since", callback=parse_time_option, help=f"Show logs since this time ({_TIME_FORMAT_HELP})."),
    click.option("--until", callback=parse_time_option, help=f"Show logs until this time ({_TIME_FORMAT_HELP})."),
    click.option("--timestamps", "-t", is_flag=True, help="Show timestamps."),
    click.option("--grep", "-g", metavar="TEXT", help="Only lines that contain this text; --tail then counts these."),
    click.option("--ignore-case", "-i", is_flag=True, help="Ignore case when searching."),
    # Unlike in kubectl, no flag is needed after a restart: the log already includes the earlier output.
    click.option("--previous", "-p", is_flag=True, help="Include replicas removed within the last day."),
    container_option,
    # Accepted and ignored: with several containers, each line is prefixed anyway.
    click.option("--prefix", is_flag=True, hidden=True, expose_value=False),
    click.option("--max-log-requests", hidden=True, expose_value=False),
)


def add_log_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the log flags and the `pass_session` flags to a command.

    The log flags match the parameters of `print_resource_log`.
    """

    @functools.wraps(command)
    def with_lines(session: Session, /, tail: int | None, **rest: Any) -> Any:
        # -n means --namespace here but the line count in other tools, so treat a numeric value as --tail.
        if tail is None and session.namespace_by_flag and (session.namespace or "").isdecimal():
            tail = int(session.namespace or 0)
            session = replace(session, namespace=os.environ.get("HIVEMIND_NAMESPACE"), namespace_by_flag=False)
        return command(session, tail=tail, **rest)

    return combine_options(_OPTIONS)(pass_session(with_lines))


def _compute_follow_duration_s(until: Scalar) -> float:
    """Return how many seconds to follow a log that ends at `until`: at least enough to print existing lines."""
    return math.inf if until is None else max(_MIN_FOLLOW_S, parse_time(str(until)) - time.time())


class LogSource(NamedTuple):
    """A resource whose log is to be printed.

    Attributes:
        owner: the segments of the resource's API path, such as "apps", "web".
        name: the prefix for its lines when several logs are printed. Empty if the API already prefixes each line with
            its container.
        side: the init container or sidecar to read. Overrides the container in the query.
    """

    owner: Sequence[str]
    name: str = ""
    side: str = ""


def print_resource_log(session: Session, *owner: str, **options: Any) -> bool:
    """Print the log of one resource, whose API path segments are `owner`.

    Returns False if the user interrupted with Ctrl-C. The options are those of `print_merged_logs`.
    """
    return print_merged_logs(session, [LogSource(owner)], **options)


def print_merged_logs(
    session: Session,
    sources: Sequence[LogSource],
    *,
    follow: bool,
    timestamps: bool = False,
    grep: str | None = None,
    ignore_case: bool = False,
    previous: bool = False,
    **query: Scalar,
) -> bool:
    """Print the logs of `sources`, and return False if the user interrupted with Ctrl-C.

    With `follow`, lines are streamed in order of arrival until the logs end. Otherwise, several logs are merged by
    timestamp.
    """
    several = len(sources) > 1
    by_time = several and not follow
    switches = {"timestamps": timestamps or by_time, "ignore_case": ignore_case, "previous": previous}
    query = {**{name: True for name, is_set in switches.items() if is_set}, "grep": grep, **query}
    streams = {"stdout": EscapingByteWriter(sys.stdout), "stderr": EscapingByteWriter(sys.stderr)}
    empty = True

    def write(stream: str, data: bytes) -> None:
        nonlocal empty
        empty = empty and not data
        streams[stream].write(data)

    async def copy(client: AsyncRequests, source: LogSource, write: Callable[[str, bytes], None]) -> None:
        path = "".join(f"/{path_part(part)}" for part in (*source.owner, "logs"))
        lines = LinePrefixer(source.name, write) if several else None
        own = {**query, "container": source.side} if source.side else query
        async with client.output(path, follow=follow, **own) as output:
            async for stream, data in output:
                (write if lines is None else lines.feed)(stream, data)
        if lines is not None:
            lines.flush()

    async def copy_until_then(client: Client) -> None:
        with trio.move_on_after(_compute_follow_duration_s(query.get("until"))):
            async with trio.open_nursery() as nursery:
                for source in sources:
                    nursery.start_soon(copy, client, source, write)

    async def copy_by_time(client: AsyncRequests) -> None:
        merged = LogMerger(timestamps=timestamps)
        for source in sources:
            await copy(client, source, merged.add)
        for stream, line in merged.sorted():
            write(stream, line)

    interrupted = False
    try:
        if follow:
            session.run(copy_until_then)
        else:
            session.ask(copy_by_time if by_time else lambda client: copy(client, sources[0], write))
            if grep and empty and set(grep) & set("|*[]^$\\"):
                click.echo(f"No line contains {grep!r}: --grep searches for this text, not for a pattern.", err=True)
    except* KeyboardInterrupt:
        interrupted = True
    if interrupted:
        click.echo()
    return not interrupted

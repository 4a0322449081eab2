"""Prints the log and the result of a pipeline run."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import click

from hivemind.cli.connection.session import Session
lazy from hivemind.client import Client
lazy from hivemind.progress.polling import poll_until


def report_run_result(run: Mapping[str, Any], *, to_stderr: bool) -> None:
    """Print the result of a run that has ended. Raises click.ClickException unless it has succeeded."""
    if run["status"] != "success":
        raise click.ClickException(": ".join(filter(None, (f"run {run['id']}", run["status"], run["message"]))))
    steps = ", ".join(f"{step['name']} {step['duration_seconds']:g} s" for step in run["steps"])
    click.echo(f"run {run['id']}: success after {run['duration_seconds']} s ({steps})", err=to_stderr)


def print_run_or_history_log(
    session: Session,
    path: str,
    *,
    follow: bool,
    to_stderr: bool = False,
    stops_at: Callable[[Client, str], Awaitable[bool]] | None = None,
) -> str:
    """Print the log of the pipeline run or history entry at `path`, and return the reason if it failed, or else "".

    `stops_at` is called before each line is printed, and ends the output by returning True.
    """

    async def work(client: Client) -> str:
        offset, attempt, waits_for, reason = 0, 0, "", ""

        async def is_complete() -> bool:
            nonlocal offset, attempt, waits_for, reason
            while True:
                part = await client.get(f"{path}/log", offset=offset)
                if part["attempt"] != attempt:
                    attempt = part["attempt"]
                    if offset:
                        # Another node has restarted the run, with a new log.
                        offset = 0
                        continue
                offset = part["next_offset"]
                for line in part["lines"]:
                    if stops_at is not None and await stops_at(client, line):
                        return True
                    click.echo(line, err=to_stderr)
                if not part["lines"]:
                    if not part["ended"] and part["message"] not in ("", waits_for):
                        waits_for = part["message"]
                        click.echo(f"waiting: {waits_for}", err=True)
                    reason = part["message"] if part["ended"] else ""
                    return bool(part["ended"]) or not follow

        await (poll_until(is_complete) if follow else is_complete())
        return reason

    return session.run(work)

"""Follow a rolling reboot of nodes from the CLI, even while the node that serves the API is down."""

import sys
from typing import Any

import click
import trio
from msgspec.structs import replace

from hivemind.cli.connection.connection_target import ConnectionTarget, list_saved_node_urls
from hivemind.cli.connection.session import Session
from hivemind.client import ApiError, Client, ServerUnreachable, UntrustedServer
from hivemind.terminal.notes_and_exit_codes import ExitCode, exit_with_note_on_ctrl_c
from hivemind.terminal.printing import print_in_output_format
from hivemind.terminal.progress import ProgressBar, show_bar

RebootRun = dict[str, Any]

_PATH = "/cluster/reboot"
_MIN_POLL_INTERVAL_S = 1.0
_MAX_POLL_INTERVAL_S = 5.0
"""The maximum poll interval. It keeps a long wait under the API's limit of 1,000 requests per hour."""
_RESPONSE_TIMEOUT_S = 40.0
_MIN_OUTAGE_TIMEOUT_S = 120.0
_IN_PROGRESS_HINT = "The reboot continues: `hivemind node reboot --status` follows it, and `--cancel` cancels it"


def follow_reboot(session: Session, *, until_end: bool) -> RebootRun | None:
    """Return the current or most recent rolling reboot, or None if there has never been one.

    With `until_end`, first wait for it to finish. Raises ClientError, but while waiting tolerates an unreachable
    cluster for as long as a machine may take to reboot.
    """
    run: RebootRun | None = session.ask(lambda client: client.get(_PATH))["reboot"]
    if run is None or run["status"] != "running" or not until_end:
        return run
    link = session.link
    if link.ca is not None:
        link = ConnectionTarget(list(dict.fromkeys([*link.servers, *list_saved_node_urls(link.ca)])), link.ca)
    with exit_with_note_on_ctrl_c(_IN_PROGRESS_HINT), show_bar(f"{run['node_id']}: {run['stage']}") as bar:
        return replace(session, given_link=link).run(lambda client: _poll_reboot(client, run, bar))


async def _poll_reboot(client: Client, run: RebootRun, bar: ProgressBar) -> RebootRun:
    pause_s, heard_at_s, is_silent = _MIN_POLL_INTERVAL_S, trio.current_time(), False
    while run["status"] == "running":
        bar.update(len(run["rebooted"]), len(run["nodes"]), describe_reboot_stage(run))
        await trio.sleep(pause_s)
        pause_s = min(_MAX_POLL_INTERVAL_S, 1.5 * pause_s)
        try:
            now = await _fetch_reboot(client)
        except (ServerUnreachable, ApiError) as error:
            is_passing = error.status == 429 or error.status >= 500 if isinstance(error, ApiError) else True
            is_overdue = trio.current_time() - heard_at_s > max(_MIN_OUTAGE_TIMEOUT_S, run["timeout"])
            if is_overdue or not is_passing or isinstance(error, UntrustedServer):
                bar.say(_IN_PROGRESS_HINT)
                raise
            if not is_silent:
                bar.say("waiting for the server to respond again")
            is_silent = True
            continue
        heard_at_s, is_silent = trio.current_time(), False
        # A node that has just restarted may return stale state.
        if now is not None and now["id"] == run["id"] and len(now["rebooted"]) >= len(run["rebooted"]):
            pause_s = pause_s if now["stage"] == run["stage"] else _MIN_POLL_INTERVAL_S
            run = now
        elif now is not None and now["started_at"] > run["started_at"]:
            raise click.ClickException("this reboot has ended, and another has started: `--status` follows that one")
    return run


async def _fetch_reboot(client: Client) -> RebootRun | None:
    with trio.move_on_after(_RESPONSE_TIMEOUT_S):
        run: RebootRun | None = (await client.get(_PATH))["reboot"]
        return run
    raise ServerUnreachable(f"no response within {_RESPONSE_TIMEOUT_S:g} s")


def describe_reboot_stage(run: RebootRun) -> str:
    return f"{run['node_id']}: {run['stage']}{run['message'] and ': '}{run['message']}"


def report_reboot_status(session: Session, run: RebootRun | None) -> None:
    """Print the status of a rolling reboot. Exit with status 1 if it failed or was cancelled."""
    if session.output != "table":
        print_in_output_format(session.output, {"reboot": run})
    elif run is None:
        click.echo("No node has been rebooted")
    elif run["status"] == "running":
        click.echo(f"{describe_reboot_stage(run)}\n{_IN_PROGRESS_HINT}")
    elif run["rebooted"]:
        click.echo(f"Rebooted {', '.join(run['rebooted'])}")
    if run is not None and run["status"] in ("failed", "cancelled"):
        ending = "has stopped" if run["status"] == "failed" else "was cancelled"
        reason = run["message"] and f": {run['message']}"
        click.echo(f"hivemind: the reboot {ending} at {run['node_id']}{reason}", err=True)
        # A node that was already told to reboot needs an operator's attention, not a second reboot.
        ordered = [*run["rebooted"], run["node_id"]] if run["stage"] == "rebooting" else run["rebooted"]
        if rest := [node_id for node_id in run["nodes"] if node_id not in ordered]:
            click.echo(f"hivemind: `hivemind node reboot {' '.join(rest)}` continues with the rest", err=True)
        sys.exit(ExitCode.GENERAL)

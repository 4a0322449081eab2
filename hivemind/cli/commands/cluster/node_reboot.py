"""The ``hivemind node reboot`` command, which starts, follows and cancels rolling reboots."""

import sys
from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.terminal.notes_and_exit_codes import ExitCode, print_note
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.waits.reboot_progress import follow_reboot, report_reboot_status

_PATH = "/cluster/reboot"


@click.command()
@click.argument("node_id", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Reboot every node, the leader last.")
@click.option("--accept-gap", is_flag=True, help="Reboot even if it interrupts apps, floating addresses or the quorum.")
@click.option("--dry-run", is_flag=True, help="Only show the order and all blockers.")
@click.option("--detach", "-d", is_flag=True, help="Return once the reboot has started.")
@click.option("--timeout", type=DurationType(), default=900.0, show_default=True, help="Time limit for each stage.")
@click.option("--status", is_flag=True, help="Follow the current reboot, or show the result of the last one.")
@click.option("--cancel", is_flag=True, help="Cancel the current reboot, or resolve the alert of a failed one.")
@pass_session
def reboot(
    session: Session,
    node_id: Sequence[str],
    every: bool,
    accept_gap: bool,
    dry_run: bool,
    detach: bool,
    timeout: float,
    status: bool,
    cancel: bool,
) -> None:
    """Rolling reboot: drain, reboot and activate nodes one at a time.

    The next node reboots once apps and volume copies have recovered. A reboot that would lose the quorum or stop an app
    is refused up front. The cluster does the work, so it continues after Ctrl-C or when this machine reboots.
    """
    if bool(node_id) + every + status + cancel != 1:
        raise click.UsageError("expected either nodes, or one of --all, --status and --cancel")
    if (status or cancel) and (accept_gap or dry_run):
        raise click.UsageError("--accept-gap and --dry-run need nodes or --all")
    if cancel:
        _cancel_reboot(session)
        return
    if not status:
        body = {
            "nodes": node_id,
            "all": every,
            "accept_gap": accept_gap,
            "dry_run": dry_run,
            "timeout": f"{timeout:.0f}s",
        }
        plan = session.ask(lambda client: client.post(_PATH, body))
        if dry_run:
            _show_reboot_plan(session, plan, accept_gap=accept_gap)
            return
        for gap in plan["gaps"]:
            print_note(f"warning: {gap}")

    report_reboot_status(session, follow_reboot(session, until_end=not detach))


def _show_reboot_plan(session: Session, plan: Any, *, accept_gap: bool) -> None:
    """Print the result of a dry run. If the reboot would be refused, exit with the same code as a real attempt."""
    if session.output == "table":
        click.echo(f"Would reboot {', then '.join(plan['nodes'])}")
        for kind, reasons in (("problem", plan["problems"]), ("gap", plan["gaps"])):
            for reason in reasons:
                click.echo(f"{kind}: {reason}")
    else:
        print_in_output_format(session.output, plan)
    if plan["problems"] or (plan["gaps"] and not accept_gap):
        sys.exit(ExitCode.CONFLICT)


def _cancel_reboot(session: Session) -> None:
    answer = session.ask(lambda client: client.post(f"{_PATH}/cancel"))
    run = answer["reboot"]
    if session.output != "table":
        print_in_output_format(session.output, answer)
    elif run["cancelling"]:
        click.echo(f"The reboot ends when {run['node_id']} is back; a second --cancel leaves it drained")
    elif run["status"] == "failed":
        click.echo("Alert of the failed reboot resolved")
    else:
        click.echo(f"Reboot cancelled at {run['node_id']}")

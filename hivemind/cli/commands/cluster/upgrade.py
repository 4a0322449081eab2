"""The ``hivemind cluster upgrade`` command, which rolls out one node's Hivemind version to all nodes."""

import sys
from typing import Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.client import ApiError
from hivemind.terminal.notes_and_exit_codes import ExitCode, warn
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.commands.cluster.upgrade_by_ssh import upgrade_by_ssh
lazy from hivemind.cli.waits.upgrade_progress import follow_upgrade
lazy from hivemind.client._async.requests import AsyncRequests

_PATH = "/cluster/upgrade"
_COLUMNS = {"NODE": "node_id", "STATUS": "status", "INSTALLED BY": "method", "PROGRAM BEFORE": "program"}


@click.command()
@click.option(
    "--from", "source", metavar="NODE", help="Node whose program is installed on the others (default: the newest)."
)
@click.option("--dry-run", is_flag=True, help="Only check the cluster and show the plan.")
@click.option("--detach", "-d", is_flag=True, help="Return once the upgrade has started.")
@click.option("--status", is_flag=True, help="Only show the current or last upgrade.")
@click.option("--cancel", is_flag=True, help="Stop the upgrade after the current node.")
@click.option("--ssh", metavar="USER", help="Log in as USER to run the install script on nodes older than 0.10.0.")
@click.option("--sudo", is_flag=True, help="With --ssh: become root with passwordless sudo.")
@pass_session
def upgrade(
    session: Session,
    source: str | None,
    dry_run: bool,
    detach: bool,
    status: bool,
    cancel: bool,
    ssh: str | None,
    sudo: bool,
) -> None:
    """Rolling upgrade: bring all nodes to the newest node's version.

    Install the new version on one machine first. This command backs up the cluster's state, then upgrades one node at a
    time, the leader last. Containers keep running, except that replicated volumes first move to another node with their
    apps. If a node does not come back, it is rolled back and the upgrade stops. For nodes older than 0.10.0, and for
    those installed from a package or in a container, it prints the command to run.

    The upgrade continues after Ctrl-C. Run the command again to follow it, or to resume after a failure. Exits 1 unless
    all nodes end up upgraded.
    """
    if dry_run + status + cancel > 1:
        raise click.UsageError("--dry-run, --status and --cancel are mutually exclusive")
    if cancel and source is not None:
        raise click.UsageError("--cancel excludes --from")
    if ssh is not None and (detach or status or cancel):
        raise click.UsageError("--ssh excludes --detach, --status and --cancel")
    if sudo and ssh is None:
        raise click.UsageError("--sudo needs --ssh")
    if status:
        _print_upgrade_report(session, session.ask(lambda client: client.get(_PATH, source=source)))
        return
    if dry_run:
        _print_upgrade_report(session, session.ask(lambda client: _start_upgrade(client, source, dry_run=True)))
        return
    found = session.ask(
        lambda client: client.post(f"{_PATH}/cancel") if cancel else _get_or_start_upgrade(client, source)
    )
    follows = found["status"] == "running" and not detach
    if follows:
        _print_upgrade_heading(found, err=session.output != "table")
        found = _follow_upgrade_progress(session, found)
    if ssh is not None and found["status"] == "incomplete" and upgrade_by_ssh(session, found["source"], ssh, sudo=sudo):
        # Start another upgrade, which waits for the last node's trial period and finds any remaining nodes.
        found = _follow_upgrade_progress(session, session.ask(lambda client: _start_upgrade(client, found["source"])))
    _print_upgrade_report(session, found, has_heading=not follows)
    if found["status"] not in ("running", "completed") and not (cancel and found["status"] == "cancelled"):
        sys.exit(ExitCode.GENERAL)


async def _start_upgrade(client: AsyncRequests, source: str | None, *, dry_run: bool = False) -> dict[str, Any]:
    try:
        return dict(await client.post(_PATH, {"source": source, "dry_run": dry_run}))
    except ApiError as error:
        if error.status not in (404, 405):
            raise
        raise click.ClickException(
            f"the node at {client.server} is too old for this command: use --server to select one with the new version"
        ) from error


async def _get_or_start_upgrade(client: AsyncRequests, source: str | None) -> dict[str, Any]:
    try:
        last: dict[str, Any] = await client.get(_PATH)
    except ApiError as error:
        if error.status != 404:
            raise
    else:
        if last["status"] == "running" and source in (None, last["source"]):
            return last
    return await _start_upgrade(client, source)


def _follow_upgrade_progress(session: Session, running: dict[str, Any]) -> dict[str, Any]:
    try:
        return follow_upgrade(session, running)
    except KeyboardInterrupt:
        click.echo("\nThe upgrade continues. Stop it with `hivemind cluster upgrade --cancel`.", err=True)
        raise


def _describe_version(item: dict[str, Any]) -> str:
    return f"{item['version']} ({item['digest'][:12]})" if item["digest"] else str(item["version"])


def _print_upgrade_heading(upgrade: dict[str, Any], *, err: bool = False) -> None:
    click.echo(f"Upgrade to {_describe_version(upgrade)} from node {upgrade['source']}", err=err)
    if upgrade["backup"]:
        click.echo(f"Backup of the state: {upgrade['backup']} on {upgrade['source']}", err=err)
    for text in upgrade["warnings"]:
        warn(text)


def _print_upgrade_report(session: Session, upgrade: dict[str, Any], *, has_heading: bool = True) -> None:
    if session.output != "table":
        print_in_output_format(session.output, upgrade)
        return
    if has_heading:
        _print_upgrade_heading(upgrade)
    print_in_output_format(
        "table", [{**node, "program": _describe_version(node)} for node in upgrade["nodes"]], _COLUMNS
    )
    for node in upgrade["nodes"]:
        if node["message"]:
            click.echo(f"\n{node['node_id']}: {node['message']}")
        for line in node["log"]:
            click.echo(f"  | {line}")
        if node["command"]:
            click.echo(f"  # {node['command']}")
    if upgrade["status"] == "planned":
        click.echo("\nDry run: nothing was changed")
    else:
        click.echo(f"\n{upgrade['status'].capitalize()}{': ' + upgrade['message'] if upgrade['message'] else ''}")

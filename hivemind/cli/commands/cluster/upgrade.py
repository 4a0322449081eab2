"""``hivemind cluster upgrade``: brings the program of one node to all."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.client import ApiError
from hivemind.terminal.printing import show
from hivemind.terminal.remarks import Exit, warn

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests

_PATH = "/cluster/upgrade"
_COLUMNS = {"NODE": "node_id", "STATUS": "status", "INSTALLED BY": "method", "PROGRAM BEFORE": "program"}


@click.command()
@click.option("--from", "source", metavar="NODE", help="The node whose program all get (default: the newest program).")
@click.option("--dry-run", is_flag=True, help="Only check the cluster, and show what would be done.")
@click.option("--detach", "-d", is_flag=True, help="Return when the upgrade has begun.")
@click.option("--status", is_flag=True, help="Only show the upgrade that runs, or the last one.")
@click.option("--cancel", is_flag=True, help="Stop the upgrade that runs, after the node whose turn it is.")
@click.option("--ssh", metavar="USER", help="Log in as USER to nodes whose version cannot be upgraded by another node.")
@click.option("--sudo", is_flag=True, help="With --ssh, become root by sudo, which must not ask for a password.")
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
    """Upgrade all nodes to the program of the newest one.

    Install the new version on one machine first. The command backs up the cluster's state, and then upgrades one node
    at a time, the leader last. Containers keep running. It stops at the first node that does not come back, and that
    node returns to its previous program. Nodes from a package or in a container are named with their command.

    The upgrade goes on after Ctrl-C. Run the command again to follow it, or to go on after a failure. Exits with 1
    unless all nodes have the program in the end.
    """
    if dry_run + status + cancel > 1:
        raise click.UsageError("--dry-run, --status and --cancel exclude each other")
    if cancel and source is not None:
        raise click.UsageError("--cancel excludes --from")
    if ssh is not None and (detach or status or cancel):
        raise click.UsageError("--ssh excludes --detach, --status and --cancel")
    if sudo and ssh is None:
        raise click.UsageError("--sudo needs --ssh")
    if status:
        _report(session, session.ask(lambda client: client.get(_PATH, source=source)))
        return
    if dry_run:
        _report(session, session.ask(lambda client: _start(client, source, dry_run=True)))
        return
    found = session.ask(lambda client: client.post(f"{_PATH}/cancel") if cancel else _join_or_start(client, source))
    follows = found["status"] == "running" and not detach
    if follows:
        _print_heading(found, err=session.output != "table")
        found = _follow(session, found)
    if ssh is not None and found["status"] == "incomplete":
        from hivemind.cli.commands.cluster.upgrade_by_ssh import upgrade_by_ssh

        if upgrade_by_ssh(session, found["source"], ssh, sudo=sudo):
            # Another upgrade waits for the last node's trial, and finds out which nodes are left.
            found = _follow(session, session.ask(lambda client: _start(client, found["source"])))
    _report(session, found, has_heading=not follows)
    if found["status"] not in ("running", "completed") and not (cancel and found["status"] == "cancelled"):
        sys.exit(Exit.GENERAL)


async def _start(client: AsyncRequests, source: str | None, *, dry_run: bool = False) -> dict[str, Any]:
    try:
        return dict(await client.post(_PATH, {"source": source, "dry_run": dry_run}))
    except ApiError as error:
        if error.status not in (404, 405):
            raise
        raise click.ClickException(
            f"the node at {client.server} is too old for this command: name one with the new version by --server"
        ) from error


async def _join_or_start(client: AsyncRequests, source: str | None) -> dict[str, Any]:
    try:
        last: dict[str, Any] = await client.get(_PATH)
    except ApiError as error:
        if error.status != 404:
            raise
    else:
        if last["status"] == "running" and source in (None, last["source"]):
            return last
    return await _start(client, source)


def _follow(session: Session, running: dict[str, Any]) -> dict[str, Any]:
    # Imported here, because trio and the progress bar take long.
    from hivemind.cli.waits.upgrade_progress import follow_upgrade

    try:
        return follow_upgrade(session, running)
    except KeyboardInterrupt:
        click.echo("\nThe upgrade goes on. Stop it by `hivemind cluster upgrade --cancel`.", err=True)
        raise


def _name_program(item: dict[str, Any]) -> str:
    return f"{item['version']} ({item['digest'][:12]})" if item["digest"] else str(item["version"])


def _print_heading(upgrade: dict[str, Any], *, err: bool = False) -> None:
    click.echo(f"Upgrade to {_name_program(upgrade)} from node {upgrade['source']}", err=err)
    if upgrade["backup"]:
        click.echo(f"Backup of the state: {upgrade['backup']} on {upgrade['source']}", err=err)
    for text in upgrade["warnings"]:
        warn(text)


def _report(session: Session, upgrade: dict[str, Any], *, has_heading: bool = True) -> None:
    if session.output != "table":
        show(session.output, upgrade)
        return
    if has_heading:
        _print_heading(upgrade)
    show("table", [{**node, "program": _name_program(node)} for node in upgrade["nodes"]], _COLUMNS)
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

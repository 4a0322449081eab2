"""The ``hivemind volume update`` and ``volume promote`` commands, and the flags for volume replication."""

import sys
from typing import Any

import click

from hivemind.cli.connection.namespace_guard import run_with_namespace_guard
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.duration_type import DurationType
from hivemind.cli.inputs.option_groups import combine_options
from hivemind.cli.output.replication import describe_failover_data_loss, format_copy_status
from hivemind.cli.templates.list_view import Row
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import ExitCode, exit_with_note_on_ctrl_c, print_note, warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.progress.polling import poll_until
lazy from hivemind.progress.replication_progress import wait_for_replication

add_replication_options = combine_options(
    (
        click.option("--copies", type=int, help="Number of nodes with the data, including the writer."),
        click.option(
            "--pooled/--no-pooled", default=None, help="Keep the data in the storage pool, even without replication."
        ),
        click.option("--max-loss", metavar="DURATION", help="Maximum replication lag for automatic failover."),
        click.option("--sync-interval", metavar="DURATION", help="How often to replicate: 2s to half of --max-loss."),
        click.option(
            "--failover",
            type=click.Choice(["auto", "manual"]),
            help="With manual, only `volume promote` fails over.",
        ),
    )
)


@click.command()
@click.argument("name")
@add_replication_options
@click.option("--size", help="New size limit of a pooled volume, such as 20G; 0 for none.")
@click.option("--detach", "-d", is_flag=True, help="Do not wait until the data is in the pool and replicated.")
@pass_session
def update(session: Session, name: str, detach: bool, **options: Any) -> None:
    """Change the replication, failover or size of a local volume.

    Data outside the storage pool is moved into it, which restarts its apps once. Volumes that are mounted together get
    the same number of copies. Lowering the number deletes copies.
    """
    path, body = f"/volumes/{path_part(name)}", {key: value for key, value in options.items() if value is not None}
    if not body:
        raise click.UsageError("expected --copies, --pooled, --max-loss, --sync-interval, --failover or --size")

    async def change(client: AsyncRequests) -> tuple[Any, str | None]:
        return await client.patch(path, body), client.namespace

    answer, namespace = session.ask(lambda client: run_with_namespace_guard(client, path, lambda: change(client)))
    answer = extract_and_print_warnings(session.output, answer)
    if not detach and (body.get("pooled") or body.get("copies", 1) > 1):
        wait_for_replication(session if namespace is None else session.with_namespace(namespace), [name])
    print_in_output_format(session.output, answer)


@click.command()
@click.argument("name")
@click.argument("node", required=False)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@click.option("--dry-run", is_flag=True, help="Only show what would be lost.")
@click.option("--timeout", "timeout_s", type=DurationType(), default=120.0, show_default=True, help="Time to wait.")
@pass_session
def promote(session: Session, name: str, node: str | None, yes: bool, dry_run: bool, timeout_s: float) -> None:
    """Fail over to a copy of a volume whose node or data is lost.

    The newest copy, or the one on NODE, is promoted, and the volume's apps start there. Writes after the copy's time
    are missing. If the old node returns, its data becomes a kept copy.
    """
    body = {} if node is None else {"node": node}

    async def preview(client: AsyncRequests) -> Any:
        path = f"/volumes/{path_part(name)}"
        return await run_with_namespace_guard(
            client, path, lambda: client.post(f"{path}/promote", {**body, "dry_run": True})
        )

    plan = session.ask(preview)
    if dry_run and session.output != "table":
        print_in_output_format(session.output, plan)
        return
    for copy in plan["copies"]:
        print_note(f"{copy['role']} on {format_copy_status(copy)}")
    print_note(plan["loss"])
    for text in plan["warnings"]:
        warn(text)
    if dry_run:
        return
    if not yes:
        question = "Promote the newest replica?" if node is None else f"Promote the replica on node {node}?"
        click.confirm(question, abort=True, err=True)
    # Qualify the name with its namespace, so that it refers to the same volume as the dry run.
    path = "/volumes/" + path_part(f"{plan['namespace']}/{plan['name']}")
    former = session.ask(lambda client: client.post(f"{path}/promote", body))["former_node_id"]
    follow = f"`hivemind volume info {plan['name']} -n {plan['namespace']}` shows the result"
    with exit_with_note_on_ctrl_c(f"The promotion continues: {follow}"):
        volume = session.run(lambda client: _wait_for_promotion(client, path, former, timeout_s))
    if volume is None or volume["node_id"] == former:
        print_note(f"hivemind: {_explain_failed_promotion(volume, former, follow)}")
        sys.exit(ExitCode.GENERAL)
    if session.output == "table":
        last = (volume["replication"] or {}).get("last_failover")
        result = "" if last is None else f": {describe_failover_data_loss(last)}"
        click.echo(f"Volume {plan['name']} is on node {volume['node_id']} now{result}")
    else:
        print_in_output_format(session.output, volume)


async def _wait_for_promotion(client: Client, path: str, former: str, timeout_s: float) -> Row | None:
    """Wait until the promotion has completed or is no longer pending, and return the volume.

    Returns None after `timeout_s`.
    """
    result: Row | None = None

    async def look() -> bool:
        nonlocal result
        volume = await client.get(path)
        pending = (volume["replication"] or {}).get("pending_failover")
        if volume["node_id"] != former or pending is None or not pending["ordered"]:
            result = volume
        return result is not None

    await poll_until(look, timeout_s)
    return result


def _explain_failed_promotion(volume: Row | None, former: str, follow: str) -> str:
    """Explain why the volume has not moved to another node. `volume` is None if the wait timed out."""
    if volume is None:
        return f"no replica has taken over yet, and the promotion continues: {follow}"
    pending = (volume["replication"] or {}).get("pending_failover")
    reason = f"node {former} is back" if pending is None else pending["problem"]
    return f"no replica was promoted: {reason}"

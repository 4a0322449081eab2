"""The ``backup restore``, ``backup undo`` and ``backup restores`` commands, which restore stacks."""

from collections.abc import Mapping, Sequence
from typing import Any

import click

from hivemind.cli.commands.volumes.requests import post_with_long_timeout
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.backup_options import (
    location_options,
    parse_backup_location,
    passphrase_option,
    point_option,
)
from hivemind.cli.templates.data_loss import add_yes_option, confirm_if_interactive, may_ask
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import exit_with_note_on_ctrl_c, print_note, warn
from hivemind.terminal.printing import print_in_output_format
from hivemind.terminal.table import escape_control_characters
lazy from hivemind.client import Client
lazy from hivemind.progress.replication_progress import wait_for_replication
lazy from hivemind.progress.restore_progress import watch_restore

_COLUMNS = {
    "NUMBER": "number",
    "KIND": "kind",
    "STATUS": "status",
    "POINT": "point",
    "AUTHOR": "author",
    "STARTED": "created_at",
    "MESSAGE": "message",
}
dry_run_option = click.option("--dry-run", is_flag=True, help="Only show what would change.")
detach_option = click.option("-d", "--detach", is_flag=True, help="Do not wait. The cluster finishes the restore.")


@click.command()
@click.argument("stack")
@point_option
@click.option("--from", "location", metavar="LOCATION", help="Repository of another cluster: a directory or s3://…")
@passphrase_option(help="File with the passphrase for --from.")
@location_options
@click.option("--skip-migrations", is_flag=True, help="Start the services without running their migrations.")
@click.option("--salvage", is_flag=True, help="Restore a damaged backup, and list the damaged files.")
@click.option(
    "--volume", "volumes", multiple=True, metavar="NAME", help="Restore only this volume, and no code or secrets."
)
@click.option("--host-path", "host_paths", multiple=True, metavar="[NODE:]PATH", help="Also restore this host path.")
@click.option("--only-host-paths", is_flag=True, help="Leave the code, secrets and volumes as they are.")
@click.option("--pull", is_flag=True, help="Use a tag's current image if the backup and the registry lack the old one.")
@click.option("--image", "images", multiple=True, metavar="SERVICE=IMAGE", help="Restore a service with this image.")
@dry_run_option
@detach_option
@add_yes_option
@pass_session
def restore(
    session: Session,
    stack: str,
    point: str | None,
    location: str | None,
    passphrase: str | None,
    skip_migrations: bool,
    salvage: bool,
    volumes: Sequence[str],
    host_paths: Sequence[str],
    only_host_paths: bool,
    pull: bool,
    images: Sequence[str],
    dry_run: bool,
    detach: bool,
    yes: bool,
    **s3: Any,
) -> None:
    """Restore the code, secrets and data of a stack.

    The stack keeps serving while the data is downloaded, and its domains reopen once its services are healthy. `backup
    undo` reverses the restore. STACK may be a deleted stack, or a namespace. After the loss of a node, use `stack
    recover`, which leaves intact volumes alone.
    """
    body: dict[str, Any] = {"point": point} | ({"skip_migrations": True} if skip_migrations else {})
    body |= {"salvage": True} if salvage else {}
    body |= {"volumes": list(volumes)} if volumes else {}
    if host_paths:
        body |= {"host_paths": list(host_paths), "only_host_paths": only_host_paths}
    elif only_host_paths:
        raise click.UsageError("expected --host-path PATH with --only-host-paths")
    body |= ({"pull": True} if pull else {}) | ({"images": dict(map(_parse_image_override, images))} if images else {})
    if location is not None and passphrase is not None:
        body["repository"] = {"target": parse_backup_location(location, s3).body, "passphrase": passphrase}
    elif location is not None:
        raise click.UsageError("expected --passphrase-file with --from")
    elif passphrase is not None or any(value is not None for value in s3.values()):
        raise click.UsageError("expected --from LOCATION with --passphrase-file and --s3-…")
    path = _make_restores_path(stack)
    if dry_run or may_ask(yes=yes):
        plan = session.ask(lambda client: post_with_long_timeout(client, path, {**body, "dry_run": True}))
        if not confirm_restore_plan(session, plan, describe_restore_plan(plan), dry_run=dry_run):
            return
        if not any(each["latest_commits"] for each in plan["volumes"]):
            # Pin the point that the user approved, because a backup of the damaged data may have finished during the
            # prompt.
            body["point"] = plan["point"]
    follow_restore(session, session.ask(lambda client: post_with_long_timeout(client, path, body)), detach=detach)


@click.command()
@click.argument("stack")
@click.option(
    "--number", type=click.IntRange(min=1), metavar="N", help="Undo this restore, if later ones changed nothing."
)
@dry_run_option
@detach_option
@add_yes_option
@pass_session
def undo(session: Session, stack: str, number: int | None, dry_run: bool, detach: bool, yes: bool) -> None:
    """Undo or cancel the last restore of a stack.

    Brings back the code, secrets and data that the restore replaced. A second undo reverses the first.
    """
    path, body = f"{_make_restores_path(stack)}/undo", {} if number is None else {"number": number}
    if dry_run or may_ask(yes=yes):
        plan = session.ask(lambda client: client.post(path, {**body, "dry_run": True}))
        texts = {
            "cancel": f"This cancels restore {plan['number']} of stack {stack}.",
            "release": f"This lets stack {stack} start although its data is incomplete.",
        }
        if not confirm_restore_plan(
            session, plan, texts.get(plan["action"]) or describe_restore_plan(plan), dry_run=dry_run
        ):
            return
    row = session.ask(lambda client: client.post(path, body))
    if row["action"] == "restore":
        follow_restore(session, row, detach=detach)
    elif row["action"] == "cancel":
        _show_restore_result(session, row, f"Restore {row['number']} of stack {stack} was {row['message']}.")
    else:
        _show_restore_result(session, row, f"Stack {stack} may start again. Its data was not restored.")


@click.command("restores")
@click.argument("stack")
@pass_session
def list_restores(session: Session, stack: str) -> None:
    """List a stack's recent restores, with their progress or result."""
    print_in_output_format(
        session.output, session.ask(lambda client: client.get(_make_restores_path(stack)))["restores"], _COLUMNS
    )


async def wait_for_restore(client: Client, started: Mapping[str, Any]) -> dict[str, Any]:
    """Wait for a restore, printing its progress and warnings, and return its final state.

    Raises click.ClickException unless it succeeds.
    """
    row = await watch_restore(client, started)
    _print_warnings(row)
    if row["status"] != "succeeded":
        outcome = "failed:" if row["status"] == "failed" else "was"
        raise click.ClickException(
            escape_control_characters(f"the restore of {row['stack']} {outcome} {row['message']}")
        )
    return row


def _parse_image_override(text: str) -> tuple[str, str]:
    service, _, image = text.partition("=")
    if not (service and image):
        raise click.UsageError(f"--image: expected SERVICE=IMAGE, such as db=postgres:17, got {text!r}")
    return service, image


def _make_restores_path(stack: str) -> str:
    return f"/stacks/{path_part(stack)}/restores"


def confirm_restore_plan(session: Session, plan: Mapping[str, Any], text: str, *, dry_run: bool) -> bool:
    """Show a restore plan and ask for confirmation. Return False for a dry run, and True if the user confirms.

    Raises click.Abort if the user declines.
    """
    _print_warnings(plan)
    if dry_run:
        _show_restore_result(session, plan, text)
        return False
    print_note(escape_control_characters(text))
    confirm_if_interactive("Continue?", yes=False)
    return True


def follow_restore(session: Session, started: Mapping[str, Any], *, detach: bool, summary: str = "") -> None:
    stack = started["stack"]
    hint = f"`hivemind backup restores {stack}` shows its progress, and `hivemind backup undo {stack}` cancels it."
    if detach:
        _print_warnings(started)
        _show_restore_result(session, started, f"Restore {started['number']} has started. {hint}")
        return
    with exit_with_note_on_ctrl_c(f"The restore continues. {hint}"):
        row = session.run(lambda client: wait_for_restore(client, started))
    wait_for_replication(session.with_namespace(stack), [each["name"] for each in row["volumes"]])
    lines = [summary or f"Restored {_describe_restore_target(row)} to {describe_restore_source(row)}."]
    for each in (each for each in row["volumes"] if each["latest_commits"] and not row.get("only_data")):
        lines.append(
            f"The database in volume {each['name']} has all commits up to"
            f" {format_utc_timestamp(each['data_at'])}, so it is"
            f" newer than the files and the code. `--point {row['point']}` restores all of them to the same instant."
        )
    if row["undo_until"]:
        lines.append(f"`hivemind backup undo {stack}` reverses this until {format_utc_timestamp(row['undo_until'])}.")
    _show_restore_result(session, row, *lines)


def _describe_restore_target(row: Mapping[str, Any]) -> str:
    part = "the host paths of " if row.get("only_host_paths") else "some data of " if row.get("only_data") else ""
    return f"{part}stack {row['stack']}"


def describe_restore_plan(plan: Mapping[str, Any]) -> str:
    text = f"This restores {_describe_restore_target(plan)} to {describe_restore_source(plan)}."
    if paths := [f"{each['path']} on node {each['node']}" for each in plan.get("host_paths", ())]:
        text += f" It replaces {', '.join(paths)}."
    if volumes := [each["name"] + " (with all archived commits)" * each["latest_commits"] for each in plan["volumes"]]:
        text += f" It replaces the data of {', '.join(volumes)}."
    for verb in ("create", "update", "delete"):
        if names := dict.fromkeys(
            f"{each['kind']} {each['name']}" for each in plan["changes"] if each["change"] == verb
        ):
            text += f" It {verb}s {', '.join(names)}."
    return text


def describe_restore_source(row: Mapping[str, Any]) -> str:
    time = format_utc_timestamp(row["data_at"])
    return f"recovery point {row['point']} ({time})" if row["point"] else f"its state at {time}"


def format_utc_timestamp(time: str) -> str:
    return f"{time[:19].replace('T', ' ')} UTC"


def _print_warnings(row: Mapping[str, Any]) -> None:
    for warning in row["warnings"]:
        warn(escape_control_characters(warning))


def _show_restore_result(session: Session, row: Mapping[str, Any], *lines: str) -> None:
    if session.output == "table":
        click.echo("\n".join(map(escape_control_characters, lines)))
    else:
        print_in_output_format(session.output, row)

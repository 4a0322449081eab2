"""The ``hivemind volume`` commands, which create, list, delete, back up, restore and snapshot volumes."""

import sys
import time
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import Any

import click

from consensus.model.sizes_and_durations import format_duration
from hivemind.cli.commands.volumes.backup_schedule import backup_schedule
from hivemind.cli.commands.volumes.copies import add_replication_options, promote, update
from hivemind.cli.commands.volumes.kept_copies import kept
from hivemind.cli.commands.volumes.move import move
from hivemind.cli.commands.volumes.requests import add_backup_file_options, post_with_long_timeout
from hivemind.cli.commands.volumes.share import share
from hivemind.cli.commands.volumes.sources import bind, separate
from hivemind.cli.connection.namespace_guard import run_with_namespace_guard
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.secret_options import secret_file_option
from hivemind.cli.output.replication import add_replication_columns, format_volume_details, list_replication_notes
from hivemind.cli.specs.short_syntax import parse_key_value
from hivemind.cli.templates.data_loss import add_yes_option, confirm_data_loss, confirm_if_interactive, may_ask
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import MULTIPLE_NAMES, add_request, run_for_each_name
from hivemind.cli.waits.waiting_operations import await_request_showing_blockers, run_request_showing_blockers
from hivemind.client import ApiError
from hivemind.client.address import path_part
from hivemind.deploying.connection import fetch_all_rows
from hivemind.system.secret_files import list_passphrase_candidates
from hivemind.terminal.human_formats import format_size
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.printing import extract_and_print_warnings, print_in_output_format
lazy from hivemind.cli.commands.volumes.files import download_backup, restore_volume_from_file
lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests

_STOP_TIMEOUT_S, _PAUSE_S = 30.0, 0.5
"""How long `volume delete` waits for containers that are stopping, and the delay between its retries."""
_COLUMNS = {
    "NAME": "name",
    "TYPE": "type",
    "SIZE": "size",
    "NODE": "node_id",
    "USED BY": "used_by",
    "CREATED": "created_at",
    "DATA": "status",
}
_REPLICATION_COLUMNS = {"COPIES": "ready", "LAG": "lag"}
"""The columns that are shown only if a volume is replicated."""


@click.group()
def volume() -> None:
    """Manage volumes."""


volume.add_command(backup_schedule)
volume.add_command(kept)
volume.add_command(move)
volume.add_command(bind)
volume.add_command(separate)
volume.add_command(promote)
volume.add_command(share)
volume.add_command(update)


def _choose_volume_columns(usage: bool = False) -> dict[str, str]:
    """Return the table columns for volumes.

    When the output is piped, the limit column keeps the header SIZE, because scripts may depend on it.
    """
    if not (usage or sys.stdout.isatty()):
        return _COLUMNS
    sizes = {"USED": "bytes", "LIMIT": "size"} if usage else {"LIMIT": "size"}
    columns: dict[str, str] = {}
    for header, field in _COLUMNS.items():
        columns |= sizes if header == "SIZE" else {header: field}
    return columns


def _choose_list_columns(usage: bool) -> dict[str, str]:
    """Return the columns of `ls`.

    The replication columns come last when the output is piped. On a terminal they come earlier, because a narrow
    terminal drops the last columns.
    """
    columns = _choose_volume_columns(usage)
    if not sys.stdout.isatty():
        return columns | _REPLICATION_COLUMNS
    early = dict(takewhile(lambda column: column[0] != "USED BY", columns.items()))
    return early | _REPLICATION_COLUMNS | columns


def _format_volume_row(row: Row) -> Row:
    if idle := [f"{name} (not running)" for name in row.get("reserved_by", ())]:
        row = {**row, "used_by": [*row["used_by"], *idle]}
    row = add_replication_columns(row)
    return row if row.get("bytes") is None else {**row, "bytes": format_size(row["bytes"])}


@volume.command("ls")
@click.option("--usage", is_flag=True, help="Add the column USED, measured by the nodes for local volumes.")
@as_list_command(
    _COLUMNS,
    readable=_format_volume_row,
    notes=list_replication_notes,
    qualified=True,
    choose_columns=_choose_list_columns,
    optional=_REPLICATION_COLUMNS,
)
def ls(session: Session, usage: bool) -> Sequence[Row]:
    """List volumes.

    LIMIT is the configured size, not the usage; in a pipe without --usage, its header is SIZE. For replicated volumes,
    COPIES shows how many are ready, and LAG how old each is.
    """
    rows = fetch_all_rows(session, "/volumes", "volumes")

    async def measure(client: AsyncRequests) -> list[Row]:
        return [{**row, "bytes": await _fetch_disk_usage(client, row)} for row in rows]

    return session.ask(measure) if usage else rows


async def _fetch_disk_usage(client: AsyncRequests, row: Row) -> int | None:
    """Return the size of a volume's data in bytes.

    Returns None if the volume has no data on a node. Also returns None, with a warning, if the size cannot be measured.
    """
    if row["type"] != "local" or row["node_id"] is None or row.get("status") == "empty":
        return None
    try:
        return int((await client.get(f"/volumes/{path_part(row['name'])}/usage", namespace=row["namespace"]))["bytes"])
    except ApiError as error:
        warn(f"volume {row['namespace']}/{row['name']} was not measured: {error}")
        return None


add_request(volume, "info", "GET", "/volumes/{name}", "Show a volume.", readable=format_volume_details)


@volume.command()
@click.argument("name")
@click.option(
    "--type",
    "--driver",
    "-d",
    "kind",
    default="local",
    show_default=True,
    help="Type: local, hostpath, nfs, network or ephemeral.",
)
@click.option("--size", help="Size, such as 10G.")
@click.option("--label", "-l", "labels", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")
@click.option("--node", help="Node of a local or hostpath volume.")
@click.option("--path", help="Directory on the host, or exported by the server.")
@click.option("--from-server", help="Server of an nfs or network volume.")
@click.option("--filesystem", help="Filesystem type of a network volume, such as cifs.")
@click.option("--mount-options", help="Options for mount(8), such as nfsvers=4,soft.")
@click.option(
    "--without-quota",
    type=click.Choice(["warn", "refuse"]),
    help="Action if no quota can enforce the size (default: warn).",
)
@add_replication_options
@pass_session
def create(session: Session, name: str, kind: str, labels: Sequence[str], **options: Any) -> None:
    """Create a volume."""
    options["server"] = options.pop("from_server")
    given = {key: value for key, value in options.items() if value is not None}
    body: dict[str, Any] = {"name": name, "type": kind, **given}
    if labels:
        body["labels"] = dict(parse_key_value("--label", text) for text in labels)
    answer = session.ask(lambda client: client.post("/volumes/create", body))
    print_in_output_format(session.output, extract_and_print_warnings(session.output, answer))


@volume.command()
@click.argument("name", **MULTIPLE_NAMES)
@click.option("--force", "-f", is_flag=True, help="Delete the volumes even if containers use them.")
@add_yes_option
@pass_session
def delete(session: Session, name: Sequence[str], force: bool, yes: bool) -> None:
    """Permanently delete volumes and their contents.

    Waits up to 30 s for a deleted app's containers to stop.
    """

    async def work(client: AsyncRequests, name: str) -> Any:
        path, body = f"/volumes/{path_part(name)}", {"name": name, "force": force}
        if may_ask(yes=yes or force):
            await _confirm_deletion(client, path)
        end_s, had_users = time.monotonic() + _STOP_TIMEOUT_S, True
        while True:
            try:
                return await run_with_namespace_guard(client, path, lambda: client.post("/volumes/delete", body))
            except ApiError as error:
                if error.status != 409 or time.monotonic() > end_s:
                    raise
                # The last container may have stopped since the request was rejected, so a volume without users gets one
                # more attempt.
                users = (await client.get(path))["used_by"]
                if not (users or had_users) or await _any_app_still_exists(client, users):
                    raise
            had_users = bool(users)
            await client._pause(_PAUSE_S)

    run_for_each_name(session, name, work)


async def _confirm_deletion(client: AsyncRequests, path: str) -> None:
    """Prompt before deleting a volume that has data. Raises click.Abort if the user declines."""
    try:
        row = await client.get(path)
    except ApiError as error:
        if error.status != 403:
            raise
        return confirm_if_interactive("Permanently delete the volume and its data?", yes=False)
    if row["type"] == "local" and row["node_id"] is not None and row.get("status") in (None, "present", "unknown"):
        size_bytes = await _fetch_disk_usage(client, row)
        data = "its data" if size_bytes is None else f"its {format_size(size_bytes)} of data"
        users = f", which is still mounted by {', '.join(row['reserved_by'])}" if row.get("reserved_by") else ""
        question = f"Permanently delete volume {row['namespace']}/{row['name']} with {data}{users}?"
        confirm_if_interactive(question, yes=False)
    return None


async def _any_app_still_exists(client: AsyncRequests, containers: Sequence[str]) -> bool:
    """Return whether the app of any of the containers still exists.

    After ``rm web``, the app is gone and its containers are only stopping.
    """
    for container in containers:
        try:
            found = await client.get(f"/containers/{path_part(container)}")
            await client.get(f"/apps/{path_part(found['app'])}", namespace=found["namespace"])
        except ApiError as error:
            if error.status != 404:
                raise
        else:
            return True
    return False


add_request(volume, "usage", "GET", "/volumes/{name}/usage", "Show a volume's disk usage and node.")


@volume.command()
@click.argument("name")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@add_backup_file_options
@pass_session
def backup(session: Session, name: str, file: Path, compression: str, passphrase: bytes | None) -> None:
    """Back up a volume to FILE, a compressed tar archive."""
    size = session.run(
        lambda client: download_backup(client.backup_volume(name, compression=compression), file, passphrase)
    )
    click.echo(f"{file}: {size} bytes")


@volume.command()
@click.argument("name")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--node", help="Node for a volume without data, or whose node is gone.")
@secret_file_option(
    "--passphrase-file", "passphrases", list_passphrase_candidates, help="File with the backup's passphrase."
)
@add_yes_option
@pass_session
def restore(
    session: Session, name: str, file: Path, node: str | None, passphrases: list[bytes] | None, yes: bool
) -> None:
    """Replace a volume's contents with the backup FILE. `volume undo` reverts this.

    If the volume's node is down, the backup is restored on another node, and the old data becomes a kept copy.
    """
    age = f"{file} was written {format_duration(max(1.0, time.time() - file.stat().st_mtime))} ago."

    async def send(client: Client) -> Any:
        await confirm_data_loss(client, name, "Restore it?", yes=yes, first=age, node=node)
        return await restore_volume_from_file(client, name, file, node, passphrases)

    async def work(client: Client) -> Any:
        path = f"/volumes/{path_part(name)}"
        return await await_request_showing_blockers(
            client, name, lambda _: run_with_namespace_guard(client, path, lambda: send(client))
        )

    print_in_output_format(session.output, session.run(work))


@volume.command()
@click.argument("name")
@add_yes_option
@pass_session
def reset(session: Session, name: str, yes: bool) -> None:
    """Continue with an empty volume if its data is missing.

    Also works while the volume's node is down. No data is deleted: data found later becomes a kept copy.
    """
    path = f"/volumes/{path_part(name)}"

    async def send(client: AsyncRequests) -> Any:
        await confirm_data_loss(client, name, "Continue with an empty volume?", yes=yes, by="reset")
        return await client.post(f"{path}/reset")

    print_in_output_format(
        session.output, session.ask(lambda client: run_with_namespace_guard(client, path, lambda: send(client)))
    )


@volume.command()
@click.argument("name")
@click.option("--kept-copy", metavar="ID", help="Revert to this copy of `volume kept ls` (default: the newest).")
@add_yes_option
@pass_session
def undo(session: Session, name: str, kept_copy: str | None, yes: bool) -> None:
    """Revert the last restore, rollback, reset or directory deploy.

    The volume gets its previous data, and its apps restart. The current data is kept, so a second undo returns to it.
    `volume kept ls` lists all earlier data with its size and expiry.
    """
    path, chosen = f"/volumes/{path_part(name)}", {"kept_copy": kept_copy} if kept_copy else {}

    async def send(client: AsyncRequests) -> Any:
        preview = await confirm_data_loss(client, name, "Revert to it?", yes=yes, by="undo", **chosen)
        return await post_with_long_timeout(client, f"{path}/undo", {"kept_copy": kept_copy or preview.get("source")})

    print_in_output_format(
        session.output,
        run_request_showing_blockers(
            session, name, lambda client: run_with_namespace_guard(client, path, lambda: send(client))
        ),
    )


@volume.command()
@click.argument("name")
@click.argument("new_name")
@pass_session
def clone(session: Session, name: str, new_name: str) -> None:
    """Copy a volume to the new volume NEW_NAME on the same node."""
    body = {"name": new_name}
    print_in_output_format(
        session.output,
        session.ask(lambda client: post_with_long_timeout(client, f"/volumes/{path_part(name)}/clone", body)),
    )


@volume.command()
@click.argument("name")
@click.argument("snapshot_name")
@pass_session
def snapshot(session: Session, name: str, snapshot_name: str) -> None:
    """Create SNAPSHOT_NAME, a read-only snapshot of a volume."""
    body = {"name": snapshot_name}
    print_in_output_format(
        session.output,
        session.ask(lambda client: post_with_long_timeout(client, f"/volumes/{path_part(name)}/snapshots", body)),
    )


@volume.command()
@click.argument("name")
@pass_session
def snapshots(session: Session, name: str) -> None:
    """List a volume's snapshots, oldest first."""
    rows = fetch_all_rows(session, f"/volumes/{path_part(name)}/snapshots", "snapshots")
    print_in_output_format(session.output, rows, _choose_volume_columns())


@volume.command()
@click.argument("name")
@click.argument("snapshot_name")
@add_yes_option
@pass_session
def rollback(session: Session, name: str, snapshot_name: str, yes: bool) -> None:
    """Roll a volume back to SNAPSHOT_NAME. `volume undo` reverts this."""
    path = f"/volumes/{path_part(name)}"

    async def send(client: AsyncRequests) -> Any:
        await confirm_data_loss(client, name, "Roll back?", yes=yes, by="rollback", snapshot=snapshot_name)
        return await post_with_long_timeout(client, f"{path}/rollback", {"snapshot": snapshot_name})

    print_in_output_format(
        session.output, session.ask(lambda client: run_with_namespace_guard(client, path, lambda: send(client)))
    )

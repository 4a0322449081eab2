"""The ``hivemind volume kept`` commands, which manage kept copies: volume data retained after replacement."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.volumes.requests import add_backup_file_options, post_with_long_timeout
from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.templates.data_loss import add_ignored_yes_option
from hivemind.cli.templates.list_view import Row, as_list_command
from hivemind.cli.templates.request_commands import add_list_command, add_request
from hivemind.cli.waits.waiting_operations import run_request_showing_blockers
from hivemind.client.address import path_part
from hivemind.terminal.notes_and_exit_codes import warn
from hivemind.terminal.printing import print_in_output_format
lazy from hivemind.cli.commands.volumes.files import download_backup
lazy from hivemind.client._async.requests import AsyncRequests

_COLUMNS = {
    "ID": "id",
    "VOLUME": "volume",
    "NODE": "node_id",
    "STATUS": "status",
    "SIZE": "bytes",
    "CHANGED": "changed_at",
    "KEPT": "kept_at",
    "REASON": "reason",
    "EXPIRES": "expires_at",
}
_FILE_COLUMNS = {
    "PATH": "path",
    "CHANGE": "change",
    "SIZE": "bytes",
    "MODIFIED": "modified_at",
    "RECOVERABLE": "recoverable",
}
_RECOVER_TIMEOUT_S = 86400.0


@click.group()
def kept() -> None:
    """Manage kept copies: former volume data that is no longer in use."""


add_list_command(kept, "/kept-copies", "kept_copies", _COLUMNS, "List kept copies.", qualified=False)
add_request(kept, "info", "GET", "/kept-copies/{id}", "Show a kept copy.")
add_request(kept, "delete", "DELETE", "/kept-copies/{id}", "Delete kept copies and their contents.")
add_ignored_yes_option(kept.commands["delete"])


@kept.command()
@click.argument("id")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@add_backup_file_options
@pass_session
def backup(session: Session, id: str, file: Path, compression: str, passphrase: bytes | None) -> None:
    """Back up a kept copy to FILE, a compressed tar archive."""
    size = session.run(
        lambda client: download_backup(client.backup_kept_copy(id, compression=compression), file, passphrase)
    )
    click.echo(f"{file}: {size} bytes")


@kept.command()
@click.argument("id")
@click.option("--volume", help="Target volume (default: the original one). A new name creates a volume.")
@pass_session
def restore(session: Session, id: str, volume: str | None) -> None:
    """Restore a volume from a kept copy.

    The volume moves to the copy's node. Its current data becomes a kept copy.
    """

    async def work(client: AsyncRequests) -> Any:
        return await post_with_long_timeout(client, f"/kept-copies/{path_part(id)}/restore", {"volume": volume})

    print_in_output_format(session.output, run_request_showing_blockers(session, id, work))


@kept.command()
@click.argument("id")
@click.argument("directory", required=False)
@as_list_command(_FILE_COLUMNS)
def files(session: Session, id: str, directory: str | None) -> list[Row]:
    """List the changes that were not replicated before a failover.

    A file is `missing` if only the kept copy has it.
    """
    path, query = f"/kept-copies/{path_part(id)}/files", {"under": directory}
    found = session.ask(lambda client: client.request("GET", path, params=query)).data
    if found["total"] > len(found["files"]):
        warn(f"showing {len(found['files'])} of {found['total']} changes: name a DIRECTORY to see others")
    return list(found["files"])


@kept.command()
@click.argument("id")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@click.option("--path", help="Only this file or directory of the volume.")
@pass_session
def fetch(session: Session, id: str, file: Path, path: str | None) -> None:
    """Download the missing and modified files to FILE, a .tar.gz archive."""
    size = session.run(lambda client: download_backup(client.fetch_kept_files(id, under=path), file, None))
    click.echo(f"{file}: {size} bytes")


@kept.command()
@click.argument("id")
@click.argument("paths", nargs=-1, metavar="[PATH]...")
@pass_session
def recover(session: Session, id: str, paths: Sequence[str]) -> None:
    """Copy files that exist only in a kept copy back into its volume.

    The apps keep running. No file is overwritten; database and lock files are skipped.
    """
    path, body = f"/kept-copies/{path_part(id)}/recover", {"paths": list(paths)}
    print_in_output_format(
        session.output,
        session.ask(lambda client: client.request("POST", path, body=body, timeout_s=_RECOVER_TIMEOUT_S)).data,
    )

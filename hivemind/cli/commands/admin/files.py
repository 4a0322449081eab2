"""The ``hivemind admin backup | recover | inspect | ca`` commands, for backup files and data directories."""

import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn

import click
lazy import structlog

from consensus.atomic_files import open_private_replacement
from hivemind.cli.commands.admin.linux import require_linux
from hivemind.cli.connection.session import Session, pass_session
from hivemind.terminal.notes_and_exit_codes import ExitCode
from hivemind.terminal.printing import print_in_output_format
lazy from consensus.replica.failed_entry import FailedEntry
lazy from hivemind.client import pinning
lazy from hivemind.config import default_data_dir
lazy from hivemind.peer.identity import Identity
lazy from hivemind.recovery import backup_file, offline
lazy from hivemind.recovery.backup_file import BACKUP_ERRORS
lazy from hivemind.recovery.missing_resources import MissingResource
lazy from hivemind.recovery.repairs import explain_failed_entry
lazy from runtime.peers.errors import IdentityBroken, IdentityMissing

_ENTRIES_SHOWN = 10
_FILE = click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
_OUTPUT = click.option(
    "--output", "-o", type=click.Choice(["table", "json", "yaml"]), default="table", show_default=True
)


def make_data_dir_option(*names: str, required: bool, text: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    return click.option(
        *names, required=required, help=text, type=click.Path(exists=True, file_okay=False, path_type=Path)
    )


@click.command()
@make_data_dir_option("--from", "data_dir", required=False, text="Read the data directory of a stopped node instead.")
@click.option("--stale", is_flag=True, help="Accept stale state; works without a leader.")
@_FILE
@pass_session
def backup(session: Session, data_dir: Path | None, stale: bool, file: Path) -> None:
    """Back up the cluster's state to FILE.

    The backup is a checksummed copy of the state at one log index, without volume data. Secrets stay encrypted: keep a
    copy of a node's `identity` directory, which holds the key (`admin restore --key-from`). `backup init` backs up all
    of this automatically.
    """
    with exit_on_file_errors():
        if data_dir is not None:
            require_linux("--from")
            failed = offline.back_up(data_dir, file)
            os.chmod(file, 0o600)
            about = backup_file.summarize_backup(file)
            for entry in failed[:_ENTRIES_SHOWN]:
                click.echo(f"warning: the backup lacks one command: {entry}", err=True)
            if len(failed) > _ENTRIES_SHOWN:
                click.echo(f"warning: it lacks {len(failed) - _ENTRIES_SHOWN} more", err=True)
        else:
            with open_private_replacement(file) as target:
                session.run(lambda client: client.backup(target.write, consistent=not stale))
                target.flush()
                # Verify the file, because a proxy may end a truncated response as if it were complete.
                try:
                    about = backup_file.summarize_backup(Path(target.name))
                except ValueError as error:
                    raise ValueError(f"{file} was not written: {error}") from error
    click.echo(f"Wrote the state at index {about['index']} to {file} ({about['apps']} apps, {about['users']} users)")


@click.command()
@make_data_dir_option("--from", "data_dir", required=True, text="Data directory of the stopped node to recover from.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
def recover(data_dir: Path, yes: bool) -> None:
    """Recover from quorum loss: make one stopped node the only voter.

    Choose the node with the highest log index (`hivemind admin inspect`). The cluster keeps that node's whole log,
    including unacknowledged writes, and loses what only other nodes had; the command lists it, such as images and
    volume data. Do not start the other nodes with their old files: move their data directories aside and join them as
    new nodes.
    """
    require_linux()
    if not yes:
        click.confirm(f"Make the node in {data_dir} the only voter of its cluster? This cannot be undone.", abort=True)
    with exit_on_file_errors():
        recovered = offline.recover(data_dir)
    print_in_output_format("table", recovered.summary)
    show_missing_resources(recovered.elsewhere)
    warn_of_failed_entries(recovered.failed, data_dir)


@click.command()
@click.argument("path", metavar="FILE|DATA_DIR", type=click.Path(exists=True, path_type=Path))
@_OUTPUT
def inspect(path: Path, output: str) -> None:
    """Summarize a backup FILE, or the DATA_DIR of a stopped node: log index, voters and contents.

    A backup's date is the time of its last change.
    """
    with exit_on_file_errors():
        if path.is_dir():
            require_linux("DATA_DIR")
            node = offline.describe_stopped_node(path)
            print_in_output_format(output, node.summary)
            warn_of_failed_entries(node.failed, path)
        else:
            print_in_output_format(output, backup_file.summarize_backup(path))


@click.command()
@make_data_dir_option(
    "--data-dir", required=False, text="Data directory of a running or stopped node (default: as for `daemon`)."
)
@click.option("--fingerprint", is_flag=True, help="Print only its fingerprint, for `hivemind login`.")
def ca(data_dir: Path | None, fingerprint: bool) -> None:
    """Print the cluster's CA certificate, which clients use to verify nodes."""
    require_linux()
    try:
        identity = Identity.load(data_dir or default_data_dir())
    except IdentityMissing as error:
        exit_with_error(f"{error}: run this command on a node, or give its data directory with --data-dir")
    except IdentityBroken as error:
        exit_with_error(error)
    else:
        click.echo(
            pinning.fingerprint(identity.ca_pems[0]) if fingerprint else "".join(identity.ca_pems), nl=fingerprint
        )


@contextmanager
def exit_on_file_errors() -> Iterator[None]:
    """Turn file and data directory errors in the block into a one-line message, and exit.

    Log events are suppressed, because the commands print what matters themselves.
    """

    def drop(*_: object) -> NoReturn:
        raise structlog.DropEvent

    before = structlog.get_config()["processors"]
    structlog.configure(processors=[drop])
    try:
        yield
    except BACKUP_ERRORS as error:
        exit_with_error(error)
    finally:
        structlog.configure(processors=before)


def warn_of_failed_entries(failed: Sequence[FailedEntry], data_dir: Path) -> None:
    """Warn about Raft log entries that cannot be applied, and explain how to repair the node."""
    for number, entry in enumerate(failed[:_ENTRIES_SHOWN]):
        click.echo(f"warning: {entry if number else explain_failed_entry(entry, data_dir)}", err=True)
    if len(failed) > _ENTRIES_SHOWN:
        click.echo(f"warning: {len(failed) - _ENTRIES_SHOWN} more entries cannot be applied", err=True)


def show_missing_resources(lacks: Sequence[MissingResource]) -> None:
    if lacks:
        click.echo("The cluster lacks the following. Once its nodes run, these commands bring it back:")
    for lack in lacks:
        click.echo(f"- {lack.what}\n    {lack.command}")


def exit_with_error(error: Exception | str) -> NoReturn:
    click.echo(f"hivemind: {error}", err=True)
    sys.exit(ExitCode.GENERAL)

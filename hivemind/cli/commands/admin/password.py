"""The ``hivemind admin reset-password`` command, which generates a new admin password on a node."""

import sys
from pathlib import Path

import click

from hivemind.cli.commands.admin.linux import require_linux
from hivemind.system.interruptible import run_interruptible
from hivemind.terminal.notes_and_exit_codes import ExitCode, warn
lazy from hivemind.config import default_data_dir
lazy from hivemind.credentials import password_reset
lazy from runtime.peers.errors import PeerError


@click.command()
@click.option(
    "--data-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Data directory of a running node (default: as for `daemon`).",
)
@click.option("--user", default="admin", show_default=True, help="User whose password is reset.")
def reset_password(data_dir: Path | None, user: str) -> None:
    """Generate and print a new admin password. Revokes the user's tokens and API keys, and disables their 2FA.

    Run it on a node as the daemon's user, because it reads the data directory.
    """
    require_linux()
    try:
        password, warnings = run_interruptible(password_reset.reset, data_dir or default_data_dir(), user)
    except PeerError as error:
        click.echo(f"hivemind: {error}", err=True)
        sys.exit(ExitCode.GENERAL)
    for text in warnings:
        warn(text)
    click.echo(f"Password of {user} (shown only now): {password}")

"""Rejects commands that must run on a node when this machine is not running Linux."""

import sys

import click

from hivemind.terminal.notes_and_exit_codes import ExitCode


def require_linux(usage: str = "") -> None:
    """Exit with a one-line error on macOS and Windows.

    Call this before importing the daemon's modules, which need Linux. `usage` names the flag or argument that needs a
    node, if the command otherwise works without one.
    """
    if sys.platform != "linux":
        command = f"{click.get_current_context().command_path} {usage}".rstrip()
        click.echo(f"hivemind: `{command}` must run on a node's machine, and nodes need Linux", err=True)
        sys.exit(ExitCode.GENERAL)

"""Ends the commands that work on a node's own machine, if this one cannot be a node."""

from __future__ import annotations

import sys

import click

from hivemind.terminal.remarks import Exit


def require_linux(usage: str = "") -> None:
    """Exit with one line on macOS and Windows. Call it before importing the daemon's modules, which need Linux.

    `usage`: the flag or argument that needs a node, if the command works without it.
    """
    if sys.platform != "linux":
        command = f"{click.get_current_context().command_path} {usage}".rstrip()
        click.echo(f"hivemind: `{command}` must run on a node's machine, and nodes need Linux", err=True)
        sys.exit(Exit.GENERAL)

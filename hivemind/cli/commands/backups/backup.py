"""The group ``hivemind backup``."""

from __future__ import annotations

import click

from hivemind.cli.commands.backups.export import export


@click.group()
def backup() -> None:
    """Back up and restore stacks with their data."""


backup.add_command(export)

"""The ``hivemind backup`` command group, which collects the backup and restore commands."""

import click

from hivemind.cli.commands.backups import clones, points, policy, status
from hivemind.cli.commands.backups.export import export
from hivemind.cli.commands.backups.prune import prune
from hivemind.cli.commands.backups.restore import list_restores, restore, undo


@click.group()
def backup() -> None:
    """Back up and restore stacks with their data."""


backup.add_command(policy.init)
backup.add_command(policy.set_settings)
backup.add_command(policy.change_passphrase)
backup.add_command(policy.disable)
backup.add_command(points.run)
backup.add_command(points.list_points)
backup.add_command(points.remove_points)
backup.add_command(points.pin)
backup.add_command(points.unpin)
backup.add_command(status.status)
backup.add_command(export)
backup.add_command(prune)
backup.add_command(restore)
backup.add_command(undo)
backup.add_command(list_restores)
backup.add_command(clones.verify)

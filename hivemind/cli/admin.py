"""``hivemind admin …``: cluster settings, backups and recovery."""

from __future__ import annotations

import click

from hivemind.cli import admin_config, admin_files, admin_password, admin_repairs, admin_service


@click.group()
def admin() -> None:
    """Manage cluster settings, backups and recovery."""


admin.add_command(admin_config.config)
admin.add_command(admin_password.reset_password)
admin.add_command(admin_repairs.skip_entry)
admin.add_command(admin_repairs.drop_row)
admin.add_command(admin_service.install_service)
admin.add_command(admin_service.uninstall_service)
for command in (admin_files.backup, admin_files.restore, admin_files.recover, admin_files.inspect, admin_files.ca):
    admin.add_command(command)

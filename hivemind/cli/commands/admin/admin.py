"""The ``hivemind admin`` command group, for cluster settings, backups and recovery."""

import click

from hivemind.cli.commands.admin import config as admin_config
from hivemind.cli.commands.admin import files as admin_files
from hivemind.cli.commands.admin import password as admin_password
from hivemind.cli.commands.admin import repairs as admin_repairs
from hivemind.cli.commands.admin import restore as admin_restore
from hivemind.cli.commands.admin import service as admin_service
from hivemind.cli.commands.admin import unfence as admin_unfence
from hivemind.cli.commands.admin import wait_restored as admin_wait_restored


@click.group()
def admin() -> None:
    """Manage cluster settings, backups and recovery."""


admin.add_command(admin_config.config)
admin.add_command(admin_password.reset_password)
admin.add_command(admin_repairs.skip_entry)
admin.add_command(admin_repairs.drop_row)
admin.add_command(admin_repairs.renew)
admin.add_command(admin_repairs.readmit)
admin.add_command(admin_restore.restore)
admin.add_command(admin_wait_restored.wait_restored)
admin.add_command(admin_unfence.unfence)
admin.add_command(admin_service.install_service)
admin.add_command(admin_service.uninstall_service)
for command in (admin_files.backup, admin_files.recover, admin_files.inspect, admin_files.ca):
    admin.add_command(command)

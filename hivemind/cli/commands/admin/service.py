"""The ``hivemind admin install-service`` and ``uninstall-service`` commands, for the daemon's systemd unit."""

import os
import sys
from pathlib import Path

import click

from hivemind.cli.commands.admin.linux import require_linux
from hivemind.terminal.notes_and_exit_codes import ExitCode
lazy from hivemind.config import ConfigError, has_identity, load
lazy from hivemind.machine import systemd_service
lazy from hivemind.machine.upgrade_restart import stop_writer_for_upgrade

_CONFIG = Path("/etc/hivemind/config.yaml")


@click.command("install-service")
@click.option(
    "--config",
    type=click.Path(dir_okay=False, path_type=Path),
    default=_CONFIG,
    show_default=True,
    help="Daemon config file; created empty if missing.",
)
@click.option("--print", "only_print", is_flag=True, help="Only print the unit.")
def install_service(config: Path, only_print: bool) -> None:
    """Install the daemon as a systemd service that starts now and at boot.

    Run it again if the program has moved. The daemon restarts; containers keep running.
    """
    require_linux()
    if only_print:
        click.echo(systemd_service.render_unit(config.absolute()), nl=False)
        return
    try:
        was_member = os.access(config, os.R_OK) and has_identity(load({}, {}, config).data_dir)
        if was_member:
            stop_writer_for_upgrade(load({}, {}, config).data_dir)
        settings = systemd_service.install(config.absolute())
    except ConfigError as error:
        click.echo(f"hivemind: {error}", err=True)
        sys.exit(ExitCode.USAGE)
    except (systemd_service.ServiceError, OSError) as error:
        click.echo(f"hivemind: {error}", err=True)
        sys.exit(ExitCode.GENERAL)
    click.echo(f"{systemd_service.NAME} is running with the settings in {config}.")
    if settings.runtime == "auto" and systemd_service.uses_process_engine(settings):
        click.echo(
            "warning: this node runs the commands of apps as root on the machine itself, without containers or images."
            f" To change that, install Docker, set `runtime: docker` in {config}, and repeat this command; `runtime:"
            " process` silences this warning.",
            err=True,
        )
    if settings.admin_password is None and not settings.join and not was_member:
        click.echo("The first start of a new cluster logs the admin's password: journalctl -u hivemind | grep password")


@click.command("uninstall-service")
def uninstall_service() -> None:
    """Stop the daemon and remove its systemd service.

    Settings, data and containers are kept. To remove the node from its cluster, run `hivemind leave` first.
    """
    require_linux()
    try:
        systemd_service.uninstall()
    except (systemd_service.ServiceError, OSError) as error:
        click.echo(f"hivemind: {error}", err=True)
        sys.exit(ExitCode.GENERAL)
    click.echo(f"{systemd_service.NAME} is removed. Its settings and data stay in /etc/hivemind and /var/lib/hivemind.")

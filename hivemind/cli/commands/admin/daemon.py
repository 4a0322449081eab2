"""The ``hivemind daemon`` command, which runs a node. It has a flag for each setting in `hivemind.settings`."""

import os
import sys
from functools import partial
from pathlib import Path
from typing import Any

import click

from hivemind.cli.commands.admin.linux import require_linux
from hivemind.settings import SETTINGS
from hivemind.terminal.notes_and_exit_codes import ExitCode
lazy from hivemind.config import ConfigError, load
lazy from hivemind.lifecycle.errors import StartupError
lazy from hivemind.node import import_tuning, process


def _add_setting_options(command: Any) -> Any:
    for setting in reversed(SETTINGS):
        optional_value: dict[str, Any] = {"is_flag": False, "flag_value": "true"} if setting.switch else {}
        command = click.option(
            setting.flag,
            setting.name,
            multiple=setting.repeatable,
            metavar="[VALUE]" if setting.switch else "VALUE",
            help=f"{setting.help} [{setting.expected}; {setting.env_name}]",
            **optional_value,
        )(command)
    return command


@click.command()
@click.option("--config", type=click.Path(path_type=Path), help="YAML file with settings [HIVEMIND_CONFIG].")
@_add_setting_options
def daemon(config: Path | None, **flags: Any) -> None:
    """Run a node. Without --join or existing state, it creates a new cluster."""
    require_linux()
    with import_tuning.tune_imports():
        _run(flags, config)


def _run(flags: dict[str, Any], config: Path | None) -> None:
    with import_tuning.freeze_imported_objects():
        read, run_daemon = partial(load, flags, os.environ, config), process.run_daemon
    try:
        run_daemon(read(), read)
    except ConfigError as error:
        click.echo(f"hivemind: {error}", err=True)
        sys.exit(ExitCode.USAGE)
    except StartupError as error:
        click.echo(f"hivemind: {error}", err=True)
        sys.exit(ExitCode.GENERAL)

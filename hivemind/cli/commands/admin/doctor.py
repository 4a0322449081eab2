"""The ``hivemind doctor`` command, which checks whether this machine can run a node."""

import os
import sys
from pathlib import Path

import click
lazy import msgspec

from hivemind.cli.commands.admin.linux import require_linux
from hivemind.system.interruptible import run_interruptible
from hivemind.terminal.notes_and_exit_codes import ExitCode
lazy from hivemind.config import ConfigError, load
lazy from hivemind.machine.doctor import run_all_checks
lazy from hivemind.machine.doctor_findings import FindingSeverity


@click.command()
@click.option("--config", type=click.Path(dir_okay=False, path_type=Path), help="Daemon config file, as for `daemon`.")
@click.option("--data-dir", metavar="DIRECTORY", help="Data directory, as for `daemon`.")
@click.option("-o", "--output", type=click.Choice(["text", "json"]), default="text", show_default=True)
def doctor(config: Path | None, data_dir: str | None, output: str) -> None:
    """Check whether this machine can run a node, and suggest fixes.

    Checks ports, engine, overlay, firewall, clock, MTU, disk, storage pool, memory and the `join` addresses. Changes
    nothing. Exits 1 if it finds a problem.
    """
    require_linux()
    try:
        settings = load({"data_dir": data_dir}, os.environ, config)
    except ConfigError as error:
        click.echo(f"hivemind: {error}", err=True)
        sys.exit(ExitCode.USAGE)
    found = run_interruptible(run_all_checks, settings)
    if output == "json":
        click.echo(msgspec.json.format(msgspec.json.encode(found)).decode())
    else:
        for finding in found:
            click.echo(f"{finding.level:<8} {finding.check:<10} {finding.text}")
            if finding.advice:
                click.echo(f"{'':19} → {finding.advice}")
    if any(finding.level is FindingSeverity.PROBLEM for finding in found):
        sys.exit(ExitCode.GENERAL)

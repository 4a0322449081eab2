"""The ``hivemind admin skip-entry | drop-row | renew | readmit`` commands.

They repair the data directory of a node whose daemon exits at every start.
"""

import shlex
import time
from collections.abc import Sequence
from pathlib import Path

import click

from hivemind.cli.commands.admin.files import exit_on_file_errors, make_data_dir_option, warn_of_failed_entries
from hivemind.cli.commands.admin.linux import require_linux
lazy from hivemind.lifecycle import cloned_machine_check
lazy from hivemind.recovery import offline, repairs
lazy from hivemind.recovery.repairs import RepairResult

_FROM = make_data_dir_option("--from", "data_dir", required=True, text="Data directory of the stopped node.")


@click.command("skip-entry")
@click.argument("index", nargs=-1, required=True, type=click.IntRange(min=1))
@_FROM
def skip_entry(index: Sequence[int], data_dir: Path) -> None:
    """Skip the log entry INDEX, which cannot be applied.

    Stop all daemons, then run this on each node. The entry's command is lost; later entries are kept. An entry that can
    be applied is refused. The old files are copied to a folder in the data directory.
    """
    require_linux()
    with exit_on_file_errors():
        done = repairs.skip_failing_log_entries(data_dir, index)
    _show_repair_result(done)
    warn_of_failed_entries(done.failed, data_dir)


def _parse_log_position(
    context: click.Context, parameter: click.Parameter, value: str | None
) -> tuple[int, int] | None:
    if value is None:
        return None
    index, _, term = value.partition(":")
    if not (index.isdecimal() and term.isdecimal()):
        raise click.BadParameter(f"expected INDEX:TERM as the first node printed it, such as 57:3, got {value!r}")
    return int(index), int(term)


@click.command("drop-row")
@click.argument("table")
@click.argument("key")
@_FROM
@click.option(
    "--at", metavar="INDEX:TERM", callback=_parse_log_position, help="Log position printed by the first node."
)
def drop_row(table: str, key: str, data_dir: Path, at: tuple[int, int] | None) -> None:
    """Remove the row KEY of TABLE, such as `apps web`, from the state of a stopped node.

    Use this for a row that crashes the daemons even in safe mode. Stop all daemons, and start on the node with the
    highest committed_index (`hivemind admin inspect`), which prints the command for the other nodes. Volumes cannot be
    dropped. The old files are copied to a folder in the data directory.
    """
    require_linux()
    with exit_on_file_errors():
        done = repairs.drop_state_row(data_dir, table, key, None if at is None else repairs.RaftLogPosition(*at))
    _show_repair_result(done)
    if at is None:
        words = shlex.join((table, key, "--at", str(done.position), "--from", str(data_dir)))
        click.echo(f"Before you start a daemon, run on each other node:  hivemind admin drop-row {words}")


@click.command()
@_FROM
def renew(data_dir: Path) -> None:
    """Renew the certificate of a stopped node.

    Use this if the certificates expired while the cluster was down. Check the clock, run this on each node, and start
    the daemons.
    """
    require_linux()
    with exit_on_file_errors():
        identity = offline.renew_certificate(data_dir, time.time())
    until = identity.certificate.not_valid_after_utc
    click.echo(f"The certificate of node {identity.node_id} is valid until {until:%Y-%m-%d}. Start its daemon.")


@click.command()
@_FROM
def readmit(data_dir: Path) -> None:
    """Let a node that was refused as a clone start again.

    Shut down the other machine with its identity first. If that one still responds, this one is refused again.
    """
    require_linux()
    with exit_on_file_errors():
        if not cloned_machine_check.readmit(data_dir):
            raise ValueError(f"--from: expected the data directory of a node that was refused as a clone: {data_dir}")
    click.echo("The node may rejoin its cluster. Start its daemon.")


def _show_repair_result(done: RepairResult) -> None:
    click.echo(done.message)
    if done.copy is not None:
        click.echo(f"The old files are in {done.copy}.")

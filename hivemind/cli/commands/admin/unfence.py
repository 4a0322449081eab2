"""The ``hivemind admin unfence`` command, which overrides volume fencing while the cluster has no leader.

It lets this node serve its replicated volumes again without a lease.
"""

import sys
import time
from pathlib import Path

import click

from hivemind.cli.commands.admin.files import exit_on_file_errors, make_data_dir_option
from hivemind.cli.commands.admin.linux import require_linux
lazy from runtime.volumes.fence.override import OverrideFile

_WAIT_S, _POLL_S = 10.0, 0.1


@click.command()
@make_data_dir_option("--data-dir", "data_dir", required=True, text="Data directory of this machine's running node.")
def unfence(data_dir: Path) -> None:
    """Let this node's replicated volumes serve again, although it can reach neither a leader nor their copies.

    Run it on the writer's machine, and only if you know that the other machines are off. If they are only partitioned,
    they promote a copy and two databases accept writes (split brain). The override ends as soon as a leader responds.
    """
    require_linux()
    if sys.stdin.isatty():
        click.confirm(
            "If the other machines are still running, two writers will accept requests. Are they off?", abort=True
        )
    order = OverrideFile(data_dir)
    with exit_on_file_errors():
        order.asked.touch()
        try:
            until_s = time.monotonic() + _WAIT_S
            while order.asked.exists() and time.monotonic() < until_s:
                time.sleep(_POLL_S)
        finally:
            # Withdraw the request, so that it cannot take effect during a later outage.
            order.asked.unlink(missing_ok=True)
        if not order.taken.exists():
            raise click.ClickException(
                f"nothing was changed: the daemon of {data_dir} has a leader, writes no volume with a fence,"
                " or does not run"
            )
    click.echo("The volumes of this node serve without leases until a leader responds.")

"""The ``hivemind admin wait-restored`` command, which shows a cluster restore's progress on its first node."""

from pathlib import Path

import click
lazy import trio

from hivemind.cli.commands.admin.files import make_data_dir_option
from hivemind.cli.commands.admin.linux import require_linux
from hivemind.cli.commands.admin.restore import CONFIG_OPTION, resolve_data_dir_and_name
from hivemind.system.interruptible import run_interruptible
lazy from hivemind.recovery.cluster_restore_progress import ClusterRestoreProgress, fetch_progress
lazy from hivemind.terminal.progress import show_bar
lazy from runtime.peers.errors import PeerError, PeerTimeout, PeerUnreachable

_POLL_S = 1.0


@click.command("wait-restored")
@make_data_dir_option("--data-dir", required=False, text="Data directory of the node (default: as for `daemon`).")
@CONFIG_OPTION
@click.option(
    "--timeout",
    type=click.IntRange(min=1),
    default=180,
    show_default=True,
    help="Seconds to wait for the daemon and the apps to start, not counting data downloads.",
)
def wait_restored(data_dir: Path | None, config: Path | None, timeout: int) -> None:
    """Wait until a restored cluster's stacks are running, and print the time of their data.

    Run it on the restored node; no login is needed. Interrupting it does not stop the restore.
    """
    require_linux()
    progress = run_interruptible(_follow, resolve_data_dir_and_name(config, data_dir, None)[0], timeout)
    for stack in progress.stacks:
        click.echo(f"{stack.name}: {stack.message}")
    if down := [stack.name for stack in progress.stacks if not stack.is_running]:
        raise click.ClickException(f"not running: {', '.join(down)}. Log in, and see `hivemind status`")
    if progress.is_rehearsal:
        click.echo(
            "The test restore succeeded. Log in with your usual password, check your data, and delete this server."
        )
    else:
        click.echo("The cluster is restored. Log in with your usual password, and point your DNS records here.")


async def _follow(data_dir: Path, timeout_s: float) -> ClusterRestoreProgress:
    shown: dict[str, str] = {}
    deadline_s = trio.current_time() + timeout_s
    with show_bar("Restoring stacks") as bar:
        while True:
            is_late = trio.current_time() >= deadline_s
            try:
                progress = await fetch_progress(data_dir)
            except PeerError as error:
                if is_late or not isinstance(error, PeerUnreachable | PeerTimeout):
                    raise click.ClickException(str(error)) from error
            else:
                waiting = [stack for stack in progress.stacks if not stack.is_running]
                if not progress.is_node_ready:
                    if is_late:
                        raise click.ClickException("the node is not ready: see `journalctl -u hivemind`")
                elif any(stack.is_busy for stack in waiting):
                    deadline_s = trio.current_time() + timeout_s
                elif is_late or all(stack.has_failed for stack in waiting):
                    return progress
                for stack in waiting:
                    if shown.get(stack.name) != stack.message:
                        shown[stack.name] = stack.message
                        bar.say(f"{stack.name}: {stack.message}")
                bar.move(len(progress.stacks) - len(waiting), len(progress.stacks), "Restoring stacks")
            await trio.sleep(_POLL_S)

"""The ``hivemind container exec`` command, which runs a command in a container."""

import sys
from collections.abc import Sequence

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.cli.inputs.trailing_command import TrailingCommand
from hivemind.cli.specs.env_options import apply_env_flags
from hivemind.cli.templates.logs import container_option
lazy from hivemind.cli.commands.containers import exec_terminal


@click.command("exec", cls=TrailingCommand, short_help="Run a command in a container.")
@click.option("--stdin", "-i", "interactive", is_flag=True, help="Pass standard input to the command.")
@click.option("--tty", "-t", "terminal", is_flag=True, help="Allocate a pseudo-TTY.")
@click.option("--user", "-u", help="User name or ID (default: the container's).")
@click.option("--workdir", "-w", help="Working directory (default: the container's).")
@click.option(
    "--env",
    "-e",
    multiple=True,
    metavar="KEY[=VALUE]",
    help="Set an environment variable; without VALUE, copy it from this shell (repeatable).",
)
@click.option("--detach", "-d", is_flag=True, hidden=True)
@container_option
@click.argument("container_id")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@pass_session
def exec_command(
    session: Session,
    container_id: str,
    command: tuple[str, ...],
    interactive: bool,
    terminal: bool,
    container: str | None,
    user: str | None,
    workdir: str | None,
    env: Sequence[str],
    detach: bool,
) -> None:
    """Run COMMAND (default: a shell) in a container, and return its exit code.

    Example: hivemind container exec -it web.1.d05bb500bb sh -c "ls -l"
    """
    if detach:
        raise click.UsageError(f"start it in the background instead: hivemind exec {container_id} sh -c 'COMMAND &'")
    on_terminal = sys.stdin.isatty() and sys.stdout.isatty()
    if on_terminal and not command:
        interactive = terminal = True
    if terminal and not on_terminal:
        raise click.UsageError("--tty needs a terminal as standard input and output")
    code = exec_terminal.run(
        session,
        container_id,
        command,
        interactive=interactive,
        terminal=terminal,
        container=container,
        user=user,
        workdir=workdir,
        env=apply_env_flags({}, env, (), ()),
    )
    sys.exit(code)

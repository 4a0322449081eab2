"""Run the external programs that configure the overlay network, such as iptables-restore and wg."""

from collections.abc import Sequence

import trio

from runtime.network.overlay.errors import OverlayError


class CommandFailed(OverlayError):
    """The program returned an exit status other than 0. The message contains its error output."""


async def run(command: Sequence[str], stdin: str = "", *, name: str = "") -> str:
    """Run a program and return its output. `name` replaces the program's name in error messages.

    Raises:
        CommandFailed: it returned an exit status other than 0.
        OverlayError: it cannot be run.
    """
    try:
        done = await trio.run_process(
            command, stdin=stdin.encode(), capture_stdout=True, capture_stderr=True, check=False
        )
    except OSError as error:
        raise OverlayError(f"cannot run {command[0]}: {error.strerror}") from error
    if done.returncode != 0:
        raise CommandFailed(f"{name or command[0]} failed: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout.decode(errors="replace")

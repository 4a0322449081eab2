"""Connects this terminal, or standard input and output, to a command in a container."""

import os
import signal
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import trio

from hivemind.cli.connection.session import Session
from hivemind.client import ServerUnreachable
from hivemind.client.exec import Ended, ExecSession, TerminalSize, open_exec
from hivemind.system.interruptible import list_termination_signals, run_interruptible
from hivemind.terminal.raw_streams import configure_terminal, read_input, watch_terminal_size

SIGNAL_EXIT_BASE = 128
"""The base of the exit code after a signal. As in shells, the code is this plus the signal's number."""


def run(
    session: Session,
    container_id: str,
    command: Sequence[str],
    *,
    interactive: bool,
    terminal: bool,
    **settings: Any,
) -> int:
    """Run `command` in a container with the local streams attached, and return its exit code.

    `settings` are passed to `open_exec`. Raises ClientError.
    """
    with configure_terminal(raw=terminal):
        return run_interruptible(_run_attached, session, container_id, command, interactive, terminal, settings)


async def _run_attached(
    session: Session,
    container_id: str,
    command: Sequence[str],
    interactive: bool,
    terminal: bool,
    settings: Mapping[str, Any],
) -> int:
    code = 0
    size = _get_terminal_size() if terminal else None
    opened = open_exec(
        session.link.servers,
        session.credentials,
        container_id,
        command,
        size=size,
        namespace=session.namespace,
        ca=session.link.ca,
        **settings,
    )
    async with opened as running, trio.open_nursery() as nursery:

        async def watch() -> None:
            nonlocal code
            code = SIGNAL_EXIT_BASE + await _wait_for_signal()
            nursery.cancel_scope.cancel()

        nursery.start_soon(watch)
        if terminal:
            nursery.start_soon(watch_terminal_size, lambda: running.resize(_get_terminal_size()))
        if interactive:
            nursery.start_soon(_forward_input, running, terminal)
        else:
            nursery.start_soon(running.send_eof)
        code = await _print_output_until_exit(running)
        nursery.cancel_scope.cancel()
    return code


def _get_terminal_size() -> TerminalSize:
    columns, rows = os.get_terminal_size(sys.stdout.fileno())
    return TerminalSize(max(1, columns), max(1, rows))


async def _wait_for_signal() -> int:
    """Wait for Ctrl-C or a termination signal, and return the signal's number."""
    with trio.open_signal_receiver(signal.SIGINT, *list_termination_signals()) as signals:
        return await anext(signals)


async def _forward_input(running: ExecSession, terminal: bool) -> None:
    while data := await read_input(raw=terminal):
        await running.send(data)
    await running.send_eof()


async def _print_output_until_exit(running: ExecSession) -> int:
    """Print the command's output until it exits, and return its exit code.

    Raises ServerUnreachable if the exit code is unknown.
    """
    fds = {"stdout": sys.stdout.fileno(), "stderr": sys.stderr.fileno()}
    while True:
        message = await running.receive()
        if isinstance(message, Ended):
            if message.exit_code is None:
                raise ServerUnreachable("the command has ended, but its exit code is unknown")
            return message.exit_code
        await trio.to_thread.run_sync(_write_all, fds[message.channel], message.data)


def _write_all(fd: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(fd, rest) :]

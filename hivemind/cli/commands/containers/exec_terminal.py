"""Connects this terminal, or standard input and output, to a command in a container."""

from __future__ import annotations

import os
import signal
import sys
import termios
import tty
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import trio

from hivemind.cli.connection.session import Session
from hivemind.client import ServerUnreachable
from hivemind.client.exec import Ended, ExecSession, TerminalSize, open_exec
from hivemind.terminal.interruptible import run_interruptible

INPUT_BYTES = 32 * 1024
KILLED = 128
"""Added to the number of the signal that ends this program, for the exit code; as in shells."""


def run(
    session: Session,
    container_id: str,
    command: Sequence[str],
    *,
    interactive: bool,
    terminal: bool,
    **settings: Any,
) -> int:
    """Return the exit code of the command. `settings` are those of `open_exec`. Raises ClientError."""
    with _open_raw_terminal(terminal):
        return run_interruptible(_run, session, container_id, command, interactive, terminal, settings)


@contextmanager
def _open_raw_terminal(wanted: bool) -> Iterator[None]:
    """Pass every key to the command at once, including Ctrl-C."""
    if not wanted:
        yield
        return
    fd = sys.stdin.fileno()
    before = termios.tcgetattr(fd)
    # TCSADRAIN keeps input that was typed ahead.
    tty.setraw(fd, termios.TCSADRAIN)
    try:
        yield
    finally:
        termios.tcsetattr(fd, termios.TCSADRAIN, before)


async def _run(
    session: Session,
    container_id: str,
    command: Sequence[str],
    interactive: bool,
    terminal: bool,
    settings: Mapping[str, Any],
) -> int:
    code = 0
    size = _get_size() if terminal else None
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
            code = await _watch_signals(running, terminal)
            nursery.cancel_scope.cancel()

        nursery.start_soon(watch)
        nursery.start_soon(_forward_input if interactive else _close_input, running)
        code = await _print_output(running)
        nursery.cancel_scope.cancel()
    return code


def _get_size() -> TerminalSize:
    columns, rows = os.get_terminal_size(sys.stdout.fileno())
    return TerminalSize(max(1, columns), max(1, rows))


async def _watch_signals(running: ExecSession, terminal: bool) -> int:
    """Forward new sizes of the terminal. Returns an exit code when a signal ends this program."""
    ending = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    with trio.open_signal_receiver(*ending, *((signal.SIGWINCH,) if terminal else ())) as signals:
        async for number in signals:
            if number != signal.SIGWINCH:
                return KILLED + number
            await running.resize(_get_size())
    return 0


async def _close_input(running: ExecSession) -> None:
    await running.send_eof()


async def _forward_input(running: ExecSession) -> None:
    fd = sys.stdin.fileno()
    while data := await _read(fd):
        await running.send(data)
    await running.send_eof()


async def _read(fd: int) -> bytes:
    """Read the next input. It waits without a thread, so that the wait can be cancelled."""
    try:
        await trio.lowlevel.wait_readable(fd)
    except PermissionError:
        # epoll does not support regular files. They are always readable.
        await trio.lowlevel.checkpoint()
    return os.read(fd, INPUT_BYTES)


async def _print_output(running: ExecSession) -> int:
    """Return the exit code of the command. Raises ServerUnreachable if it is unknown."""
    fds = {"stdout": sys.stdout.fileno(), "stderr": sys.stderr.fileno()}
    while True:
        message = await running.receive()
        if isinstance(message, Ended):
            if message.exit_code is None:
                raise ServerUnreachable("the command has ended, but its exit code is unknown")
            return message.exit_code
        await trio.to_thread.run_sync(_write, fds[message.channel], message.data)


def _write(fd: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(fd, rest) :]

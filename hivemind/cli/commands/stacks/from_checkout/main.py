"""Deploys what the `StackOrder` on standard input describes. The output becomes the log of the run."""

from __future__ import annotations

import os
import resource
import sys
from pathlib import Path

import click
import msgspec

from hivemind.cli.commands.stacks.from_checkout import confinement
from hivemind.cli.commands.stacks.from_checkout.formats import deploy_files
from hivemind.cli.commands.stacks.from_checkout.paths import HOME
from hivemind.cli.connection.link import Link
from hivemind.cli.connection.session import Session
from hivemind.cli.exits import Exit
from hivemind.cli.output.terminal_text import escape_controls
from hivemind.client import ApiError, ClientError, ServerUnreachable
from hivemind.client.answers import RETRYABLE
from hivemind.exception_groups import first_error
from runtime.pipelines.stack_order import REASON, TRY_AGAIN, StackOrder

_MEMORY_BYTES = 4 * 1024**3


def main() -> None:
    order = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=StackOrder)
    resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES, _MEMORY_BYTES))
    os.environ.clear()
    os.environ.update(HOME=str(HOME), TMPDIR=order.scratch)
    confinement.confine(Path(order.checkout), Path(order.scratch), ("127.0.0.1", order.port))
    server = f"http://127.0.0.1:{order.port}"
    session = Session(server, order.token, "table", namespace=order.stack, given_link=Link([server]))
    try:
        deploy_files(session, order)
    except* (click.ClickException, ClientError, OSError) as errors:
        error = first_error(errors)
        # The directory has another name in each run, and means nothing to the user.
        reason = _describe(error).replace(f"{order.checkout}/", "").replace(order.checkout, ".")
        click.echo(REASON + escape_controls(" ".join(reason.splitlines())))
        code = TRY_AGAIN if _is_temporary(error) else Exit.GENERAL
    else:
        code = 0
    sys.exit(code)


def _describe(error: BaseException) -> str:
    if isinstance(error, OSError) and error.filename is not None:
        return f"{error.filename}: {error.strerror}"
    return error.format_message() if isinstance(error, click.ClickException) else str(error)


def _is_temporary(error: BaseException) -> bool:
    return isinstance(error, ServerUnreachable) or (isinstance(error, ApiError) and error.status in RETRYABLE)

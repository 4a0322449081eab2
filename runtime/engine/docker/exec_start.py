"""Start a `docker exec` command, and wait for the end of a freeze if necessary.

Backups and snapshots freeze containers through their cgroups, which the engine does not notice. It accepts a command,
and only its runtime refuses to start it. That error arrives as the command's output. A check before the start could
miss a freeze that begins in between, so the refused start is retried instead. A command that got a process must never
be retried. The engine itself refuses commands in a container under `docker pause`, so they do not wait.
"""

import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import anyio

from consensus.model.backup_policy import FREEZE_LIMIT_S
from runtime.backoff import Backoff
from runtime.engine.docker_api import DockerError
from runtime.engine.docker_api.exec import Exec, Stream
from runtime.engine.docker_api.responses import ExecState, decoded

MAX_THAW_WAIT_S = FREEZE_LIMIT_S + 5.0
_REFUSED_AS_FROZEN = re.compile(rb"OCI runtime exec failed: .*(in a paused container|is paused)")
"""Matches the errors of runc and crun."""
_MAX_START_WAIT_S = 5.0


@asynccontextmanager
async def start_when_thawed(
    create: Callable[[], Awaitable[Exec]], on_retry: Callable[[float], None] = lambda delay_s: None
) -> AsyncIterator[tuple[Exec, Stream]]:
    """Start the command that `create` prepares, and yield it with its streams.

    `on_retry` gets the delay before each further attempt. Raises DockerError, with status 503 if the container is
    still frozen after `MAX_THAW_WAIT_S`.
    """
    deadline_s, backoff = anyio.current_time() + MAX_THAW_WAIT_S, Backoff(first_s=0.05, last_s=0.5)
    while True:
        exec_ = await create()
        async with exec_.start() as stream:
            if not await _is_refused_as_frozen(exec_, stream):
                yield exec_, stream
                return
        if anyio.current_time() >= deadline_s:
            raise DockerError(
                503, f"the container is still frozen for a backup or snapshot after {MAX_THAW_WAIT_S:g} s; try again"
            )
        on_retry(delay_s := backoff.next_delay_s())
        await anyio.sleep(delay_s)


async def _is_refused_as_frozen(exec_: Exec, stream: Stream) -> bool:
    """Wait until the command has a process or has failed without one, and return whether a freeze was the cause."""
    # The engine opens the streams before it starts the process, and sends no event once it has.
    deadline_s, backoff = anyio.current_time() + _MAX_START_WAIT_S, Backoff(first_s=0.01, last_s=0.1)
    while (state := decoded(ExecState, await exec_.inspect())).running or state.exit_code is None:
        if state.pid or anyio.current_time() >= deadline_s:
            return False
        await anyio.sleep(backoff.next_delay_s())
    if state.pid or not state.exit_code:
        return False
    first = await stream.peek_out()
    return first is not None and _REFUSED_AS_FROZEN.match(first.data) is not None

"""Tells a user who watches a list of steps that the CLI's node has stopped responding.

A machine without power resets no connection, so a pending request looks like a slow step until it times out.
"""

from collections.abc import Awaitable, Callable

import trio

from hivemind.system.exception_groups import first_error
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.client import Client

_PAUSE_S = 1.0
_SILENCE_S = 3.0


async def run_noting_silence[T](client: Client, work: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `work`, and meanwhile print a note whenever the client's node falls silent.

    The node may only be slow, so the requests of `work` keep waiting for it, and fail over after their own timeout.
    """
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_note_silence, client)
            result = await work()
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as errors:
        raise first_error(errors) from None
    return result


async def _note_silence(client: Client) -> None:
    noted: str | None = None
    while True:
        await trio.sleep(_PAUSE_S)
        server = client.server
        with trio.move_on_after(_SILENCE_S) as probe:
            # A refused connection is not silence: the requests of the work fail too, and report it.
            if await client.is_reachable():
                noted = None
        if probe.cancelled_caught and server == client.server and server != noted:
            noted = server
            print_note(f"note: {server} is not responding; the steps may be out of date")

"""Poll the API until a condition holds."""

import math
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress

import trio

from hivemind.client import ApiError, Client, ClientError
from hivemind.client.answers import RETRYABLE
from hivemind.client.continuity import OUTAGE_S
from hivemind.terminal.notes_and_exit_codes import print_note

_MAX_PAUSE_S = 3.0
_POLL_INTERVAL_S = 0.7
"""The poll interval. It keeps a long wait under 100 requests per minute, the limit of nodes before 0.6.0."""


class Undecided(SystemExit):
    """A SystemExit raised when a wait ends but the operation may still succeed.

    That happens after a timeout, or if the operation needs a user's decision.
    """


async def poll_until(look: Callable[[], Awaitable[bool]], timeout_s: float = math.inf) -> None:
    """Call `look` until it returns True, for at most `timeout_s`.

    The API client already waits out outages of the node that it is connected to. This function also retries after
    retryable HTTP statuses, which occur when another node restarts, for example. If such an error persists for
    `OUTAGE_S` or until the timeout, it is raised, because the outcome is then unknown.
    """
    problem: ApiError | None = None
    answered_s = trio.current_time()
    with trio.move_on_after(timeout_s):
        while True:
            try:
                if await look():
                    return
                problem, answered_s = None, trio.current_time()
            except ApiError as error:
                if error.status not in RETRYABLE or trio.current_time() + error.after_s - answered_s >= OUTAGE_S:
                    raise
                if problem is None:
                    print_note(f"waiting: {error}")
                problem = error
            await trio.sleep(_POLL_INTERVAL_S if problem is None else max(_POLL_INTERVAL_S, problem.after_s))
    if problem is not None:
        raise problem


async def poll_on_events(client: Client, resource: str, look: Callable[[], Awaitable[bool]], timeout_s: float) -> None:
    """Call `look` until it returns True, for at most `timeout_s`.

    `look` is called only on events for `resource`, or otherwise every few seconds. Errors are retried as in
    `poll_until`.
    """
    event_seen = trio.Event()

    async def listen() -> None:
        stream = client.events(resources=[resource])
        # Ignore errors, because events only shorten the pauses. If the cluster is really down, `look` fails too.
        with suppress(ClientError):
            async with aclosing(stream):
                async for _ in stream:
                    event_seen.set()

    async def look_then_wait() -> bool:
        nonlocal event_seen
        event_seen = trio.Event()
        if await look():
            return True
        with trio.move_on_after(_MAX_PAUSE_S):
            await event_seen.wait()
        return False

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        await poll_until(look_then_wait, timeout_s)
        nursery.cancel_scope.cancel()

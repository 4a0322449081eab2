"""Polls the API until a condition holds."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import aclosing

import trio

from hivemind.client import Client

_MAX_PAUSE_S = 3.0
_PAUSE_S = 0.7
"""Keeps a long wait under the API's 100 requests a minute."""


class Undecided(SystemExit):
    """Ends a wait for something that may still succeed, because the time is over or it waits for a person."""


async def look_until(look: Callable[[], Awaitable[bool]], timeout_s: float = math.inf) -> None:
    """Call `look` until it returns True, for at most `timeout_s`."""
    with trio.move_on_after(timeout_s):
        while True:
            if await look():
                return
            await trio.sleep(_PAUSE_S)


async def look_on_events(client: Client, resource: str, look: Callable[[], Awaitable[bool]], timeout_s: float) -> None:
    """Poll as `look_until` does, but call `look` only after events of `resource`, or after some seconds without any."""
    event_seen = trio.Event()

    async def listen() -> None:
        stream = client.events(resources=[resource])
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
        await look_until(look_then_wait, timeout_s)
        nursery.cancel_scope.cancel()

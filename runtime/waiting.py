"""Waits for the first of several things."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio


async def wait_first(*waits: Callable[[], Awaitable[None]]) -> None:
    """Run all `waits`, and return when one has returned. The others are cancelled."""
    async with trio.open_nursery() as nursery:

        async def wait_for(wait: Callable[[], Awaitable[None]]) -> None:
            await wait()
            nursery.cancel_scope.cancel()

        for wait in waits:
            nursery.start_soon(wait_for, wait)

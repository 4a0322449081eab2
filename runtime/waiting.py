"""Trio helpers for waiting on several async operations: the first to finish, or all of them."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio


async def wait_first(*waits: Callable[[], Awaitable[None]]) -> None:
    """Run all `waits` concurrently, and return as soon as one returns. The others are cancelled."""
    async with trio.open_nursery() as nursery:

        async def wait_for(wait: Callable[[], Awaitable[None]]) -> None:
            await wait()
            nursery.cancel_scope.cancel()

        for wait in waits:
            nursery.start_soon(wait_for, wait)


@asynccontextmanager
async def open_first_error_nursery() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that raises its first error directly, rather than in an exception group.

    Use it for tasks that together form a single operation.
    """
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
    except BaseExceptionGroup as group:
        # A cancellation that is dropped here is raised again at the next checkpoint.
        errors = [each for each in group.exceptions if not isinstance(each, trio.Cancelled)] or [*group.exceptions]
        try:
            raise errors[0] from errors[0].__cause__
        finally:
            # Avoids reference cycles, through this frame and through the group.
            errors[0].__context__ = None
            del errors


async def wait_all(*steps: Callable[[], Awaitable[object]]) -> None:
    """Run the steps concurrently. The first error cancels the others and is raised."""
    async with open_first_error_nursery() as nursery:
        for step in steps:
            nursery.start_soon(step)

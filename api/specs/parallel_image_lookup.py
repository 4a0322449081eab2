"""A helper for looking up the images of a spec concurrently."""

from collections.abc import Awaitable, Callable, Collection

import trio


async def run_concurrently_for_each[T](function: Callable[[T], Awaitable[None]], items: Collection[T]) -> None:
    """Call `function` on all `items` concurrently.

    A single item is awaited directly, without a new task, because most deploys have only one image.
    """
    if len(items) <= 1:
        for item in items:
            await function(item)
        return
    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(function, item)

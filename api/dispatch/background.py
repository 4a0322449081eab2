"""Work that goes on after the response to its request, such as the hooks of a Helm release."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from api.http.errors import Unavailable
from consensus.model.expansion import limit_request


class Background:
    """Runs work while `run` does. A node that stops cancels it. `contain` gets its unexpected errors."""

    def __init__(self, contain: Callable[[str, BaseException], None]) -> None:
        self._contain = contain
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    def start(self, unit: str, work: Callable[[], Awaitable[None]]) -> None:
        """Start `work`, whose object `unit` names. Raises Unavailable."""
        if self._nursery is None:
            raise Unavailable("this node is starting or stopping")
        self._nursery.start_soon(self._run_contained, unit, work)

    async def _run_contained(self, unit: str, work: Callable[[], Awaitable[None]]) -> None:
        try:
            # The rest of the request's budget could run out halfway.
            with limit_request():
                await work()
        except Exception as error:
            self._contain(unit, error)

"""Runs work that continues after an API response has been sent, such as the hooks of a Helm release."""

from collections.abc import Awaitable, Callable

import trio

from api.http.errors import Unavailable
from consensus.encoding.expansion_limits import limit_request_expansion


class BackgroundTasks:
    """Runs background work for as long as `run` is running.

    The work is cancelled when the node stops. Its unexpected errors are passed to `contain`.
    """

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
        """Start `work` in the background. `unit` names its object in error reports.

        Raises `Unavailable` if the node is starting or stopping.
        """
        if self._nursery is None:
            raise Unavailable("this node is starting or stopping")
        self._nursery.start_soon(self._run_reporting_errors, unit, work)

    async def _run_reporting_errors(self, unit: str, work: Callable[[], Awaitable[None]]) -> None:
        try:
            # Give the work its own resource limit, because the rest of the request's limit could run out halfway.
            with limit_request_expansion():
                await work()
        except Exception as error:
            self._contain(unit, error)

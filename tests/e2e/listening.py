"""Records events from a WebSocket while a test runs."""

import threading
from collections.abc import Callable
from types import TracebackType
from typing import Self

import trio

from hivemind.client.credentials import Basic
from hivemind.client.events import ClientEvent, follow
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

_UNKNOWN_ID = "another-history.0.0"
"""An event id of another cluster. The node then sends all events that it remembers, so a first message arrives at
once."""


class Listener:
    """A context manager that records the events of node `number` from its beginning on."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._received: list[ClientEvent] = []
        self._after_index = 0
        self._cluster = cluster
        self._number = number
        self._credentials = Basic("admin", cluster.admin_password)
        self._scope = trio.CancelScope()
        self._token: trio.lowlevel.TrioToken | None = None
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name=f"listener-{number}")

    def _run(self) -> None:
        try:
            trio.run(self._follow)
        except BaseException as error:
            self._error = error

    async def _follow(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        with self._scope:
            async for event in follow(self._cluster.node(self._number).url, self._credentials, {}, _UNKNOWN_ID):
                self._received.append(event)

    @property
    def events(self) -> list[ClientEvent]:
        return [event for event in list(self._received) if event.id and _index(event.id) > self._after_index]

    def wait_for(self, what: str, wanted: Callable[[ClientEvent], bool], timeout_s: float = 60) -> ClientEvent:
        """Waits for an event for which `wanted` is True, and returns the first one."""

        def found() -> ClientEvent | None:
            if self._error is not None:
                raise AssertionError(f"the listener ended: {self._error!r}") from self._error
            return next(filter(wanted, self.events), None)

        try:
            event = wait_until(found, timeout_s, f"event {what}")
        except AssertionError as error:
            raise AssertionError(f"{error}; received: {[(event.type, event.data) for event in self.events]}") from error
        assert event is not None
        return event

    def __enter__(self) -> Self:
        with self._cluster.client(self._number) as client:
            self._after_index = int(client.get("/api/nodes").headers["X-Hivemind-Index"])
        self._thread.start()
        wait_until(lambda: self._received or self._error, 60, "the first message over the WebSocket")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._token is not None and self._thread.is_alive():
            self._token.run_sync_soon(self._scope.cancel)
        self._thread.join(15)
        assert not self._thread.is_alive(), "the listener did not end"


def _index(event_id: str) -> int:
    return int(event_id.split(".")[1])

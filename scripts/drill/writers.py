"""Clients that write numbered rows without end, and record which ones were acknowledged."""

import itertools
import threading
import time
from collections.abc import Callable, Iterable
from typing import Protocol, Self

from scripts.drill.postgres import Refused
from scripts.drill.tally import Ack

_PAUSE_S = 0.04
_RETRY_S = 0.1


class Session(Protocol):
    """A connection to a database. All methods raise OSError and Refused."""

    def insert(self, number: int) -> str:
        """Commit a row, and return the node of the server."""

    def close(self) -> None: ...


class Writers:
    """A context manager with a thread for each of `routes`, which are functions that connect to the database.

    Attributes:
        acks: grows while the threads run.
        last_error: why the latest write or connection that failed did so.
    """

    def __init__(self, routes: Iterable[Callable[[], Session]]) -> None:
        self.acks: list[Ack] = []
        self.last_error = ""
        self._numbers = itertools.count(1)
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(route,), daemon=True) for route in routes]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _write(self, connect: Callable[[], Session]) -> None:
        while not self._stop.is_set():
            try:
                session = connect()
                try:
                    while not self._stop.wait(_PAUSE_S):
                        number, sent_s = next(self._numbers), time.time()
                        node = session.insert(number)
                        self.acks.append(Ack(number, node, sent_s, time.time()))
                finally:
                    session.close()
            except (OSError, Refused) as error:
                # The outcome of an insert is unknown then, so its row may be there or not.
                self.last_error = f"{type(error).__name__}: {error}"
                self._stop.wait(_RETRY_S)

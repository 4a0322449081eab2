"""What each application of the test bed provides, and the writer that records acknowledged writes."""

import itertools
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import ClassVar

import httpx2

from tests.applications.visitor import WAIT_S, Visitor
from tests.support.waiting import wait_until


class RequestFailed(Exception):
    """A request failed in a protocol other than plain HTTP."""


FAILURES = (httpx2.HTTPError, RequestFailed)


def make_content(key: str) -> bytes:
    return f"This is {key}.\n".encode() * 500


class Application(ABC):
    """An installed application, used only through its public interfaces.

    Attributes:
        name: that of its template or project.
        images: what it pulls, with its own image first.
        port: where its service `web` listens.
        login: the variables of the first login, as the install printed them.
    """

    name: ClassVar[str]
    images: ClassVar[tuple[str, ...]]
    port: ClassVar[int]

    def __init__(self, visitor: Visitor, login: Mapping[str, str], folder: Path) -> None:
        self.visitor, self.login, self.folder = visitor, login, folder
        self.acknowledged: list[str] = []
        self._numbers = itertools.count(1)

    @abstractmethod
    def set_up(self) -> None:
        """Do what its first user does."""

    @abstractmethod
    def run_journey(self) -> None:
        """Use its main features once, including a `write`."""

    @abstractmethod
    def store(self, key: str) -> None:
        """Store an item. Raises one of `FAILURES` unless the application acknowledges it."""

    @abstractmethod
    def read_keys(self) -> list[str]:
        """Return the keys of all listed items, and assert that each of them is intact."""

    def write(self) -> str:
        key = f"item-{next(self._numbers)}"
        self.store(key)
        self.acknowledged.append(key)
        return key

    def check_data(self) -> None:
        """Assert that each acknowledged write is there, and that none was applied twice."""
        acknowledged = set(self.acknowledged)
        assert acknowledged, "nothing was written"
        keys = self.read_keys()
        assert acknowledged <= set(keys), f"lost: {sorted(acknowledged - set(keys))}"
        assert len(keys) == len(set(keys)), f"duplicates in {keys}"

    def list_lost(self, keys: Sequence[str]) -> list[str]:
        """Return those of `keys` that are missing or damaged. After a failover, unacknowledged items may be, too."""
        return sorted(set(keys) - set(self.read_keys()))

    def visit_home(self) -> httpx2.Response:
        return self.visitor.get("/", follow_redirects=True).raise_for_status()

    def wait_until_served(self) -> None:
        wait_until(self.visit_home, WAIT_S, f"the home page of {self.name}", poll_s=0.5, errors=FAILURES)

    @contextmanager
    def keep_writing(self, pause_s: float = 1.0) -> Iterator[list[Exception]]:
        """Write in the background, until a write succeeds after the block. Yields the growing list of failures."""
        failures: list[Exception] = []
        stop = threading.Event()

        def write_repeatedly() -> None:
            while not stop.wait(pause_s):
                try:
                    self.write()
                except FAILURES as error:
                    failures.append(error)

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write_repeatedly)
            try:
                yield failures
                count = len(self.acknowledged)
                wait_until(
                    lambda: writer.done() or self.acknowledged[count:], WAIT_S, lambda: f"a write: {failures[-1:]}"
                )
            finally:
                stop.set()
            writer.result()

"""The client's retry policy: whether to retry a failed request, on which server, and when. Does no I/O."""

import enum
from collections.abc import Sequence
lazy from random import Random

lazy from hivemind.client.errors import ServerUnreachable

FIRST_PAUSE_S = 0.1
LONGEST_PAUSE_S = 2.0
STABLE_S = 1.0
"""A stream that stayed open this long counts as successful, even without data, which resets its retries."""


class Failure(enum.Enum):
    """How a request failed.

    Attributes:
        REFUSED: no connection was made, so the server did not receive the request.
        BROKEN: the connection broke before the response arrived.
        BUSY: the server asked the client to retry later.
    """

    REFUSED = enum.auto()
    BROKEN = enum.auto()
    BUSY = enum.auto()


def failure_of(error: ServerUnreachable) -> Failure:
    return Failure.REFUSED if error.refused else Failure.BROKEN


class Servers:
    """A client's list of servers. All requests go to the current server until it fails."""

    def __init__(self, urls: Sequence[str]) -> None:
        self.urls = tuple(dict.fromkeys(url.rstrip("/").removesuffix("/api") for url in urls))
        if not self.urls:
            raise ValueError("expected at least one server")
        self._turn = 0

    @property
    def current(self) -> str:
        return self.urls[self._turn]

    def leave(self, url: str) -> None:
        """Switch to the next server, unless another request has already switched away from `url`."""
        if url == self.current:
            self._turn = (self._turn + 1) % len(self.urls)

    def move_to(self, url: str) -> None:
        """Make `url` the current server, and add it if it is new."""
        self.urls = tuple(dict.fromkeys((*self.urls, url)))
        self._turn = self.urls.index(url)


class Attempts:
    """The retry state of one request. Retries stop `retry_for_s` seconds after the first failure.

    They stop immediately if every server refuses the connection on the first try. Otherwise each server is tried at
    least once, even if a hung server has used up the time.
    """

    def __init__(self, servers: int, retry_for_s: float, rng: Random) -> None:
        self._servers = servers
        self._retry_for_s = retry_for_s
        self._rng = rng
        self._deadline_s: float | None = None
        self._failures = 0
        self._only_refusals = True

    def pause_s(self, failure: Failure, now_s: float, retry_after_s: float = 0.0) -> float | None:
        """Record a failure, and return the seconds to wait before the next attempt, or None to give up."""
        if self._deadline_s is None:
            self._deadline_s = now_s + self._retry_for_s
        self._failures += 1
        if failure is Failure.REFUSED and self._only_refusals:
            return 0.0 if self._failures < self._servers else None
        self._only_refusals = False
        is_untried = self._failures < self._servers and self._retry_for_s > 0
        if failure is not Failure.BUSY and is_untried:
            return 0.0
        backoff_s = min(LONGEST_PAUSE_S, FIRST_PAUSE_S * 2 ** min(self._failures - 1, 10))
        pause_s = max(retry_after_s, backoff_s * self._rng.uniform(0.5, 1.0))
        left_s = self._retry_for_s if is_untried else self._deadline_s - now_s
        return pause_s if pause_s <= left_s else None

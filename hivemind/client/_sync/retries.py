# Made from _async by scripts/sync_client.py; change it there.
"""Retry failed API requests and streams, with backoff and failover to a node that is up to date."""

import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import Self
lazy from random import Random

from hivemind.client.answers import RETRYABLE, Answer
from hivemind.client.continuity import OUTAGE_S, Continuity, is_outage, is_rate_limit, read_index
from hivemind.client.errors import ApiError, ServerUnreachable, is_stale
from hivemind.client.failover import Attempts, Failure, Servers, failure_of

_PROBE_TIMEOUT_S = 2.0
_OUTAGE_PAUSE_S = 1.0
_OUTAGE_REPORT_DELAY_S = 2.0
"""Shorter outages are not reported to the user."""


class SyncFailover(ABC):
    """The base class that tracks which server a client uses, and switches to another on failure."""

    def __init__(self, urls: Sequence[str], retry_for_s: float, continuity: Continuity | None) -> None:
        self._servers = Servers(urls)
        self._retry_for_s = retry_for_s
        self._next_probe_s = 0.0
        self.continuity = continuity
        if continuity is not None and continuity.server is not None:
            self._servers.move_to(continuity.server)

    @property
    def server(self) -> str:
        """The server that gets the next request."""
        return self._servers.current

    def _move_to_current(self, server: str) -> bool:
        """Switch from `server` to a node that has a leader. Return False, without switching, if there is none."""
        if server != self._servers.current:
            return True
        began_s = time.monotonic()
        if began_s < self._next_probe_s or not self._retry_for_s:
            return False
        spares = () if self.continuity is None else self.continuity.list_spares()
        for other in dict.fromkeys((*self._servers.urls, *spares)):
            if other != server and self._is_current(other):
                if self.continuity is not None and other != self._servers.current:
                    self.continuity.report(f"note: {server} is unavailable; using {other}")
                self._servers.move_to(other)
                return True
        # Probing powered-off machines is slow, so limit the probe rate to avoid delaying every read in an outage.
        self._next_probe_s = 2 * time.monotonic() - began_s
        return False

    def _is_current(self, server: str) -> bool:
        try:
            # Nodes before 0.6.0 have no readiness check.
            answer = self._send(server, "GET", f"{server}/api/health", None, {}, _PROBE_TIMEOUT_S)
        except ServerUnreachable:
            return False
        return answer.status_code == 200 and not is_stale(answer.headers)

    def _attempts(self) -> Attempts:
        return Attempts(len(self._servers.urls), self._retry_for_s, Random())

    @abstractmethod
    def _send(
        self, server: str, method: str, url: str, content: bytes | None, headers: Mapping[str, str], timeout_s: float
    ) -> Answer:
        """Send a request once. Raises ServerUnreachable."""

    @abstractmethod
    def _pause(self, seconds: float) -> None:
        """Sleep before a retry."""


class SyncRetries:
    """The retry state of one request, or of one stream reconnection. Use it in a ``with`` statement.

    Args:
        is_long: whether the request waits for slow work on the server. If so, a broken connection is treated as an
            outage, and the client waits for the cluster to return.
        is_resuming: whether the stream has worked before. If so, every retryable status counts as an outage.
    """

    def __init__(self, client: SyncFailover, *, is_long: bool = False, is_resuming: bool = False) -> None:
        self._client = client
        self._continuity = continuity = client.continuity
        self._is_long = is_long
        self._is_resuming = is_resuming
        self._is_patient = continuity is not None and (continuity.has_contact or is_resuming)
        self._least_index = 0 if continuity is None else continuity.index
        self._attempts: Attempts | None = None
        self._left: set[str] = set()
        self._failed_at_s: float | None = None
        self._paused_s = 0.0
        self._has_reported = self._may_have_run = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # After a timeout or Ctrl-C during an outage, the command's next request must not wait all over again.
        if error is not None and self._failed_at_s is not None and self._continuity is not None:
            self._continuity.has_contact = False

    def accept(
        self, server: str, headers: Mapping[str, str], *, is_read: bool = True, may_be_stale: bool = False
    ) -> bool:
        """Return whether a successful response is fresh enough to use. If not, the caller can retry immediately.

        Set `may_be_stale` if a stale response is better than waiting, as it is for logs.

        Raises:
            ServerUnreachable: the command needs up-to-date state, and no node had it within `OUTAGE_S`.
        """
        index = read_index(headers)
        is_older = self._is_patient and index is not None and index < self._least_index
        if is_read and (is_stale(headers) or is_older):
            if self._is_patient and not may_be_stale:
                problem = ServerUnreachable(f"{server}: its state is stale")
                if not self._wait_for_cluster(server, problem):
                    raise problem
                return False
            if self._leave_stale(server):
                return False
        self._failed_at_s = None
        if self._continuity is not None:
            self._continuity.record(server, headers)
        return True

    def recover(self, server: str, error: ApiError | ServerUnreachable) -> None:
        """Wait or fail over so that the request can be retried. Raise `error` if it should not be retried."""
        if not self._prepare_retry(server, error):
            raise error

    def _prepare_retry(self, server: str, error: ApiError | ServerUnreachable) -> bool:
        if isinstance(error, ServerUnreachable):
            self._is_patient |= self._continuity is not None and self._is_long and not error.refused
            if self._is_patient and is_outage(error):
                return self._wait_for_cluster(server, error)
            return self._try_next(server, failure_of(error), 0.0)
        if self._continuity is not None and is_rate_limit(error):
            return self._wait(max(error.after_s, _OUTAGE_PAUSE_S), f"waiting for the rate limit of {server}")
        is_retryable = error.status in RETRYABLE
        if self._is_patient and (is_outage(error) or (self._is_resuming and is_retryable)):
            return self._wait_for_cluster(server, error)
        if error.stale and self._leave_stale(server):
            return True
        # An earlier attempt may have succeeded, which a stale node cannot know.
        is_in_doubt = error.stale and self._may_have_run and error.status in (404, 409, 412)
        if is_retryable or is_in_doubt:
            return self._try_next(server, Failure.BUSY, error.after_s)
        self._failed_at_s = None
        return False

    def _try_next(self, server: str, failure: Failure, after_s: float) -> bool:
        self._may_have_run |= failure is not Failure.REFUSED
        self._attempts = self._attempts or self._client._attempts()
        pause_s = self._attempts.pause_s(failure, time.monotonic(), after_s)
        if pause_s is None:
            return False
        self._client._servers.leave(server)
        self._client._pause(pause_s)
        return True

    def _leave_stale(self, server: str) -> bool:
        """Switch to an up-to-date node, at most once per server, so that a request cannot loop between nodes."""
        is_first = server not in self._left
        self._left.add(server)
        return is_first and self._client._move_to_current(server)

    def _wait_for_cluster(self, server: str, error: ApiError | ServerUnreachable) -> bool:
        pause_s = min(_OUTAGE_PAUSE_S, max(0.1, self._paused_s))
        if not self._wait(pause_s, f"waiting for the server to respond again ({error})"):
            return False
        if is_outage(error):
            self._client._move_to_current(server)
        return True

    def _wait(self, pause_s: float, remark: str) -> bool:
        """Sleep and return True, or return False if the request's total wait would exceed `OUTAGE_S`."""
        now_s = time.monotonic()
        if self._failed_at_s is None:
            self._failed_at_s = now_s
        self._paused_s = max(self._paused_s, now_s - self._failed_at_s) + pause_s
        if self._paused_s > OUTAGE_S:
            return False
        if self._paused_s > _OUTAGE_REPORT_DELAY_S and not self._has_reported and self._continuity is not None:
            self._has_reported = True
            self._continuity.report(remark)
        self._client._pause(pause_s)
        return True

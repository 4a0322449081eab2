"""Long polling with ``?wait=<index>``, as in Consul's blocking queries.

The response is delayed until this node has applied a Raft log entry after that index. With If-None-Match, it also waits
until the response itself has changed, so that changes to other resources do not wake the client. A node without a
leader responds early, so that the client learns that its data is stale.
"""

import trio

from api.deps import ClusterView
from api.http.errors import InvalidRequest
from api.http.leader_contact import compute_leader_check_delay_s, is_cut_off_from_leader
from api.http.query import Query
from api.http.shutdown_signal import ShutdownSignal
from consensus.model.sizes_and_durations import duration_s
from consensus.replica.state_machine import StateMachine

DEFAULT_TIMEOUT_S = 30.0
MAX_TIMEOUT_S = 600.0
SETTLE_S = 0.05
"""Delay after a wake-up. Log entries often come in bursts, and one new response then covers the whole burst."""


class LongPoll:
    """The long-poll state of one request. Raises InvalidRequest if `wait` or `timeout` is invalid.

    Attributes:
        index: the `api_index` from before the response was built. The response may lack the effects of later entries.
    """

    def __init__(
        self, query: Query, fsm: StateMachine, closing: ShutdownSignal, cluster: ClusterView, arrived_s: float
    ) -> None:
        self._after = query.integer("wait")
        self._fsm = fsm
        self._closing = closing
        self._cluster = cluster
        self.index = fsm.api_index
        # The timeout counts from the arrival, because a read runs again on a newer state or with changed permissions.
        self._deadline_s = arrived_s + _parse_timeout_s(query)

    @property
    def is_requested(self) -> bool:
        """Whether the client asked to wait."""
        return self._after is not None

    async def wait_for_index(self) -> None:
        """Wait until this node has applied an entry after the requested index, or the timeout expires."""
        if self._after is not None:
            await self._wait_past_log_index(self._after)
        self.index = self._fsm.api_index

    async def wait_for_change(self) -> bool:
        """Wait for another log entry, and return whether the response may have changed.

        Returns False if the timeout expired, or the client did not ask to wait.
        """
        if self._after is None or not await self._wait_past_log_index(self.index):
            return False
        with self._closing.wait_scope(SETTLE_S):
            await trio.sleep_forever()
        self.index = self._fsm.api_index
        return True

    async def _wait_past_log_index(self, index: int) -> bool:
        while True:
            left_s, check_s = self._deadline_s - trio.current_time(), compute_leader_check_delay_s(self._cluster)
            with self._closing.wait_scope(min(left_s, check_s)):
                await self._fsm.watch.wait_until(lambda: self._fsm.api_index > index)
            if (
                self._fsm.api_index > index
                or self._closing.closed
                or left_s <= check_s
                or is_cut_off_from_leader(self._cluster)
            ):
                return self._fsm.api_index > index and not self._closing.closed


def _parse_timeout_s(query: Query) -> float:
    text = query.text("timeout")
    if text is None:
        return DEFAULT_TIMEOUT_S
    try:
        timeout_s = duration_s(text)
    except ValueError as error:
        raise InvalidRequest(f"parameter 'timeout': {error}") from None
    if timeout_s > MAX_TIMEOUT_S:
        raise InvalidRequest(f"parameter 'timeout': expected at most {MAX_TIMEOUT_S:g}s, got {text[:20]!r}")
    return timeout_s

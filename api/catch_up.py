"""Brings a lagging replica up to date before it answers, so that a request finds what was written at another node.

A write always asks the leader for its log index first. A read must stay cheap and must work without a leader. So it
asks only if this node has entries that it has not applied yet, and once more before it is refused.
"""

from __future__ import annotations

import math

import trio

from api.deps import Deps
from consensus.log.errors import Unavailable
from consensus.store.state import State

READ_TIMEOUT_S = 1.0
TIMEOUT_S = 3.0
REST_S = 5.0
"""After a timeout, reads do not wait for this long, so that a node which cannot catch up still answers them at once."""
PAUSE_S = 0.05
"""Between two checks before a refusal, so that requests for what does not exist cannot keep the leader busy."""


class CatchUp:
    """The one place where the API waits for its replica. Concurrent requests share a call to the leader.

    If no leader responds in time, the request goes on with the replica as it is, and `is_stale` says so.
    """

    def __init__(self, deps: Deps) -> None:
        self._cluster = deps.cluster
        self._replica = deps.replica
        self._lock = trio.Lock()
        self._begun = self._done = 0
        self._next_check_s = self._rests_until_s = self._failed_at_s = -math.inf

    @property
    def is_stale(self) -> bool:
        """Whether this node has no leader, or has just failed to catch up and has not recovered since."""
        cluster = self._cluster
        if cluster.leader_id is None:
            return True
        age_s = trio.current_time() - self._failed_at_s
        return age_s <= REST_S and (cluster.is_behind or (cluster.last_leader_contact_s or 0.0) > age_s)

    async def prepare_read(self) -> None:
        """Wait for the entries that this node has received and not yet applied."""
        if self._cluster.is_behind and trio.current_time() >= self._rests_until_s:
            await self._ask_leader(READ_TIMEOUT_S)

    async def prepare_write(self) -> None:
        """Wait for all entries that the leader has committed."""
        if self._may_lag():
            await self._ask_leader(TIMEOUT_S)

    async def find_newer(self, state: State) -> State | None:
        """Catch up before a request is refused by `state`. Return the newer State, or None if there is none."""
        if self._may_lag():
            now_s = trio.current_time()
            if now_s >= self._next_check_s:
                self._next_check_s = max(now_s, self._next_check_s + PAUSE_S)
            await trio.sleep_until(self._next_check_s)
            await self._ask_leader(TIMEOUT_S)
        return None if self._replica.state is state else self._replica.state

    def _may_lag(self) -> bool:
        return self._cluster.leader_id != self._cluster.node_id or self._cluster.is_behind

    async def _ask_leader(self, timeout_s: float) -> None:
        # A call that is under way may have begun before the write that this request depends on.
        needed = self._begun + 1
        with trio.move_on_after(timeout_s):
            async with self._lock:
                if self._done < needed:
                    self._begun += 1
                    try:
                        await self._cluster.catch_up()
                        self._failed_at_s = -math.inf
                    except Unavailable:
                        self._failed_at_s = trio.current_time()
                    self._done = self._begun
            return
        self._failed_at_s = trio.current_time()
        self._rests_until_s = self._failed_at_s + REST_S

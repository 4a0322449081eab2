"""Brings a node's copy of the cluster state up to date, so that an API request sees writes made on other nodes.

A write is decided only on confirmed state: after the request arrived, a quorum has confirmed the leader, and this node
has applied that leader's commits. This also holds for rejected writes, writes that change nothing, and writes on a node
that believes it is the leader.

A read must stay cheap and must work without a leader. A read therefore contacts the leader only if this node has
unapplied log entries, or if the read is about to be rejected (for example, with 404).
"""

import copy
import math
from collections.abc import Awaitable, Callable

import trio

from api.deps import Deps
from consensus.log.errors import Unavailable
from consensus.store.state import State

READ_TIMEOUT_S = 1.0
TIMEOUT_S = 3.0
TIMEOUT_COOLDOWN_S = 5.0
"""Cooldown after a timeout during which reads do not wait, so a node that cannot catch up still serves them
immediately.
"""
CHECK_INTERVAL_S = 0.05
"""Minimum interval between the catch-ups that precede rejecting a read, so that requests for nonexistent objects cannot
keep the leader busy.
"""
RECENT_S = 0.1
"""How long after a successful leader confirmation the next one is assumed likely to succeed. Correctness does not
depend on this.
"""
RETRY_PAUSE_S = 0.05
"""Delay between attempts to confirm a write with the same leader."""


class _CoalescedLeaderCall:
    """Coalesces calls to the leader: one runs at a time, and serves all requests that arrived before it started."""

    def __init__(self, call: Callable[[], Awaitable[None]]) -> None:
        self._call = call
        self._begun = self._done = self._succeeded = 0
        self._running: trio.Event | None = None
        self._failure: Unavailable | None = None

    async def join(self) -> Unavailable | None:
        """Wait for the next call, and return its error, if any."""
        # A call that is already in progress may have started before the write that this request depends on.
        needed = self._begun + 1
        while self._done < needed:
            if self._running is None:
                await self._run()
            else:
                await self._running.wait()
        return None if self._succeeded >= needed else self._failure

    async def _run(self) -> None:
        self._running = running = trio.Event()
        try:
            # Let requests that arrive in the same iteration of the event loop share this call.
            await trio.lowlevel.checkpoint()
            self._begun += 1
            await self._call()
            self._done = self._succeeded = self._begun
        except Unavailable as error:
            # Store a copy without the traceback, which would keep the request's frames in memory.
            self._done, self._failure = self._begun, copy.copy(error)
        finally:
            self._running = None
            running.set()


class StateCatchUp:
    """The single place where the API waits for the local cluster state to catch up with the leader.

    Concurrent requests share one call to the leader. If no leader responds in time, a read proceeds with the current
    local state, and `is_stale` is true.
    """

    def __init__(self, deps: Deps) -> None:
        self._cluster = deps.cluster
        self._replica = deps.replica
        self._settings = deps.settings
        self._unconfirmed = _CoalescedLeaderCall(lambda: deps.cluster.catch_up())
        self._confirmed = _CoalescedLeaderCall(lambda: deps.cluster.catch_up(confirmed=True))
        self._next_check_s = self._rests_until_s = self._failed_at_s = self._confirmed_at_s = -math.inf

    @property
    def is_stale(self) -> bool:
        """Whether this node has no leader, or has just failed to catch up and has not recovered since."""
        cluster = self._cluster
        if cluster.leader_id is None:
            return True
        age_s = trio.current_time() - self._failed_at_s
        return age_s <= TIMEOUT_COOLDOWN_S and (cluster.is_behind or (cluster.last_leader_contact_s or 0.0) > age_s)

    @property
    def was_leader_just_confirmed(self) -> bool:
        return trio.current_time() - self._confirmed_at_s < RECENT_S

    def record_leader_confirmation(self) -> None:
        self._confirmed_at_s = trio.current_time()

    async def try_confirm_with_leader(self) -> bool:
        """Try once to have a quorum confirm the leader and to apply the leader's commits.

        Return whether that succeeded.
        """
        return await self._catch_up_with_timeout(self._confirmed, TIMEOUT_S) is None

    async def catch_up_before_read(self) -> None:
        """Before a read, wait for any log entries that this node has received but not yet applied."""
        if self._cluster.is_behind and trio.current_time() >= self._rests_until_s:
            await self._catch_up_with_timeout(self._unconfirmed, READ_TIMEOUT_S)

    async def catch_up_best_effort(self) -> None:
        """Catch up with the leader if it responds, before a request that also works without a leader."""
        if self.may_lag:
            await self._catch_up_with_timeout(self._unconfirmed, TIMEOUT_S)

    async def catch_up_before_write(self, is_exempt: Callable[[], Awaitable[bool]] | None = None) -> None:
        """Wait until the local state has all acknowledged writes, retrying through an election. Raises Unavailable.

        If the first attempt fails, `is_exempt` is called to decide whether the request may proceed anyway.
        """
        deadline_s = trio.current_time() + self._settings.propose_timeout_s
        leader_id = self._cluster.leader_id
        failure = await self._catch_up_with_timeout(self._confirmed, TIMEOUT_S)
        if failure is None or (is_exempt is not None and await is_exempt()):
            return
        last_attempt_s = min(deadline_s, trio.current_time() + self._settings.leader_wait_s)
        while failure is not None:
            if trio.current_time() >= last_attempt_s:
                # Raise a copy, because concurrent requests share the error and the dispatcher appends to its message.
                raise copy.copy(failure)
            with trio.move_on_after(RETRY_PAUSE_S):
                await self._cluster.wait_for_leader_change(leader_id)
            leader_id = self._cluster.leader_id
            # A slow node may need the full timeout of a proposal.
            failure = await self._catch_up_with_timeout(
                self._confirmed, max(TIMEOUT_S, deadline_s - trio.current_time())
            )

    async def fetch_newer_state(self, state: State) -> State | None:
        """Catch up before a request is rejected on the basis of `state`.

        Return the newer state, or None if unchanged.
        """
        if self.may_lag:
            now_s = trio.current_time()
            if now_s >= self._next_check_s:
                self._next_check_s = max(now_s, self._next_check_s + CHECK_INTERVAL_S)
            await trio.sleep_until(self._next_check_s)
            await self._catch_up_with_timeout(self._unconfirmed, TIMEOUT_S)
        return None if self._replica.state is state else self._replica.state

    @property
    def may_lag(self) -> bool:
        """Whether the local state may lag.

        False only if this node believes that it is the leader and has applied all its commits.
        """
        return self._cluster.leader_id != self._cluster.node_id or self._cluster.is_behind

    async def _catch_up_with_timeout(self, call: _CoalescedLeaderCall, timeout_s: float) -> Unavailable | None:
        with trio.move_on_after(timeout_s):
            failure = await call.join()
            self._failed_at_s = -math.inf if failure is None else trio.current_time()
            if failure is None and call is self._confirmed:
                self.record_leader_confirmation()
            return failure
        self._failed_at_s = trio.current_time()
        self._rests_until_s = self._failed_at_s + TIMEOUT_COOLDOWN_S
        return Unavailable("this node cannot catch up with the leader now; try another node")

"""Brings a lagging replica up to date before it answers, so that a request finds what was written at another node.

A write is decided only on confirmed state: after the request arrived, a quorum has confirmed the leader, and this
replica has applied that leader's commits. This includes refusals, writes that change nothing, and writes at a node that
believes it leads. A read must stay cheap and must work without a leader. So it asks the leader only if this node has
entries that it has not applied yet, and once more before it is refused.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Awaitable, Callable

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
RECENT_S = 0.1
"""How long a confirmation makes it likely that the next one succeeds. Correctness does not depend on it."""
RETRY_PAUSE_S = 0.05
"""Between two attempts to confirm a write with the same leader."""


class _SharedCall:
    """Runs one call to the leader at a time, for all requests that arrived before it began."""

    def __init__(self, call: Callable[[], Awaitable[None]]) -> None:
        self._call = call
        self._begun = self._done = self._succeeded = 0
        self._running: trio.Event | None = None
        self._failure: Unavailable | None = None

    async def join(self) -> Unavailable | None:
        """Wait for the next call, and return its error, if any."""
        # A call that is under way may have begun before the write that this request depends on.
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
            # Requests that arrive in the same turn of the event loop share this call.
            await trio.lowlevel.checkpoint()
            self._begun += 1
            await self._call()
            self._done = self._succeeded = self._begun
        except Unavailable as error:
            # The copy has no traceback, which would keep the request's frames in memory.
            self._done, self._failure = self._begun, copy.copy(error)
        finally:
            self._running = None
            running.set()


class CatchUp:
    """The one place where the API waits for its replica. Concurrent requests share a call to the leader.

    If no leader responds in time, a read goes on with the replica as it is, and `is_stale` says so.
    """

    def __init__(self, deps: Deps) -> None:
        self._cluster = deps.cluster
        self._replica = deps.replica
        self._settings = deps.settings
        self._unconfirmed = _SharedCall(lambda: deps.cluster.catch_up())
        self._confirmed = _SharedCall(lambda: deps.cluster.catch_up(confirmed=True))
        self._next_check_s = self._rests_until_s = self._failed_at_s = self._confirmed_at_s = -math.inf

    @property
    def is_stale(self) -> bool:
        """Whether this node has no leader, or has just failed to catch up and has not recovered since."""
        cluster = self._cluster
        if cluster.leader_id is None:
            return True
        age_s = trio.current_time() - self._failed_at_s
        return age_s <= REST_S and (cluster.is_behind or (cluster.last_leader_contact_s or 0.0) > age_s)

    @property
    def was_just_confirmed(self) -> bool:
        return trio.current_time() - self._confirmed_at_s < RECENT_S

    def note_confirmation(self) -> None:
        self._confirmed_at_s = trio.current_time()

    async def try_confirm(self) -> bool:
        """Make one attempt of `prepare_write`, and return whether it has succeeded."""
        return await self._ask_leader(self._confirmed, TIMEOUT_S) is None

    async def prepare_read(self) -> None:
        """Wait for the entries that this node has received and not yet applied."""
        if self._cluster.is_behind and trio.current_time() >= self._rests_until_s:
            await self._ask_leader(self._unconfirmed, READ_TIMEOUT_S)

    async def prepare_leaderless(self) -> None:
        """Wait for the leader's commits if it responds, before a request that also works without a leader."""
        if self.may_lag:
            await self._ask_leader(self._unconfirmed, TIMEOUT_S)

    async def prepare_write(self, is_exempt: Callable[[], Awaitable[bool]] | None = None) -> None:
        """Wait until this replica has all acknowledged writes, also through an election. Raises Unavailable.

        `is_exempt` is asked if the first attempt fails, and says whether the request may proceed anyway.
        """
        deadline_s = trio.current_time() + self._settings.propose_timeout_s
        leader_id = self._cluster.leader_id
        failure = await self._ask_leader(self._confirmed, TIMEOUT_S)
        if failure is None or (is_exempt is not None and await is_exempt()):
            return
        last_attempt_s = min(deadline_s, trio.current_time() + self._settings.leader_wait_s)
        while failure is not None:
            if trio.current_time() >= last_attempt_s:
                # A copy, because concurrent requests share the error, and the dispatcher adds to its message.
                raise copy.copy(failure)
            with trio.move_on_after(RETRY_PAUSE_S):
                await self._cluster.wait_for_leader_change(leader_id)
            leader_id = self._cluster.leader_id
            # A slow replica may need all the time that a proposal gets.
            failure = await self._ask_leader(self._confirmed, max(TIMEOUT_S, deadline_s - trio.current_time()))

    async def find_newer(self, state: State) -> State | None:
        """Catch up before a request is refused by `state`. Return the newer State, or None if there is none."""
        if self.may_lag:
            now_s = trio.current_time()
            if now_s >= self._next_check_s:
                self._next_check_s = max(now_s, self._next_check_s + PAUSE_S)
            await trio.sleep_until(self._next_check_s)
            await self._ask_leader(self._unconfirmed, TIMEOUT_S)
        return None if self._replica.state is state else self._replica.state

    @property
    def may_lag(self) -> bool:
        """False only if this node believes that it leads, and has applied all its commits."""
        return self._cluster.leader_id != self._cluster.node_id or self._cluster.is_behind

    async def _ask_leader(self, call: _SharedCall, timeout_s: float) -> Unavailable | None:
        with trio.move_on_after(timeout_s):
            failure = await call.join()
            self._failed_at_s = -math.inf if failure is None else trio.current_time()
            if failure is None and call is self._confirmed:
                self.note_confirmation()
            return failure
        self._failed_at_s = trio.current_time()
        self._rests_until_s = self._failed_at_s + REST_S
        return Unavailable("this node cannot catch up with the leader now; try another node")

"""Turn off synchronous replication for a PostgreSQL server that the daemon cannot supervise.

This applies when the server accepts clients but `SyncReplication`, the standby controller, cannot run for it. Nothing
then checks the server's settings or reconnects its WAL receiver. As in that controller, the standby is first removed
from the cluster state, and only then do commits stop waiting for the standby. Neither step needs a SQL login.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Literal, Protocol

import structlog
import trio
from msgspec.structs import replace

from consensus.commands import OpenWalStream, UnconfirmWalStream
from consensus.log.feature_levels import OBSERVED_DATABASES
from consensus.replica.background_proposals import try_propose
from runtime.databases.peer_calls import ServerStatus
from runtime.databases.postmaster import ObservedServer
from runtime.databases.sync_replication import (
    STALL_S,
    StreamRecordDeps,
    may_commit_despite_stale_stream,
    must_wait_for_standby,
)
from runtime.databases.waiting_commits import WaitingCommits

log = structlog.get_logger()

LOGIN_TIMEOUT_S = 20.0
"""How long a SQL login may take while no commit is blocked, e.g. after a daemon restart on a busy machine."""

FallbackCause = Literal["connecting", "failed", "unfit"]
"""Why `SyncReplication` is not running: a login is in progress, the last attempt failed, or the server is unsuitable
for synchronous replication.
"""


class ServerProcess(Protocol):
    """The methods of `Postmaster` that this module needs."""

    async def inspect(self) -> ObservedServer | None: ...
    async def release(self) -> None: ...


class SyncReplicationFallback:
    """Turns off synchronous replication, when necessary, while no `SyncReplication` is running.

    An instance lives from the end of one `SyncReplication` to the start of the next, and must not act concurrently with
    either.

    Attributes:
        status: the replication status to report, or None while there is no need to intervene.
    """

    def __init__(
        self, app: str, process: ServerProcess, deps: StreamRecordDeps, has_engine: Callable[[], Awaitable[bool]]
    ) -> None:
        self.status: ServerStatus | None = None
        self.waiters = WaitingCommits()
        self._app = app
        self._process = process
        self._deps = deps
        self._has_engine = has_engine
        self._serving_s = math.inf
        self._is_ended = False
        self._is_released = False

    async def poll_and_unblock_commits(self, cause: FallbackCause, problem: str) -> None:
        """Poll the server and turn off synchronous replication if necessary. Call this about once a second."""
        seen = await self._process.inspect()
        self.waiters.record_waiting(frozenset() if seen is None else seen.waiters)
        if seen is None:
            # A stopped server acknowledges no commits, so keep the standby in the cluster state. A machine that shuts
            # down thus keeps its failover target.
            self.status, self._serving_s = None, math.inf
            return
        self._serving_s = min(self._serving_s, trio.current_time())
        if self.status is None and not await self._must_intervene(cause):
            return
        waits = cause != "unfit" and must_wait_for_standby(self._deps.get_state(), self._app)
        failure = await (self._mark_stream_unconfirmed() if waits else self._end_stream_and_unblock_commits(seen))
        self.status = ServerStatus(commits="alone", problem=f"{problem}; {failure}" if failure else problem)
        if seen.names_receiver and (waits or failure):
            self.status = replace(
                self.status, commits="waiting" if self.waiters.longest_wait_s > STALL_S else "unknown"
            )

    async def _must_intervene(self, cause: FallbackCause) -> bool:
        if cause == "unfit" or self.waiters.longest_wait_s >= STALL_S:
            return True
        if cause == "connecting" and trio.current_time() - self._serving_s < LOGIN_TIMEOUT_S:
            return False
        # A node that has lost its container engine is failed over, which needs the standby to stay confirmed.
        return await self._has_engine()

    async def _mark_stream_unconfirmed(self) -> str:
        """Mark the WAL stream as unconfirmed but keep it open, so that commits proceed while its receiver runs.

        Returns an error message, or "" on success.
        """
        state = self._deps.get_state()
        stream = state.databases[self._app].stream if self._app in state.databases else None
        if stream is None or not stream.is_confirmed:
            return ""
        if state.feature_level < OBSERVED_DATABASES:
            return await self._end_stream()
        attempt = await try_propose(self._deps.proposer, UnconfirmWalStream(self._app, self._deps.node_id))
        return attempt.problem and f"the cluster cannot record that: {attempt.problem}"

    async def _end_stream(self) -> str:
        attempt = await try_propose(self._deps.proposer, OpenWalStream(self._app, self._deps.node_id))
        if attempt.is_accepted or may_commit_despite_stale_stream(self._deps, self._app, attempt):
            self._is_ended = attempt.is_answered
            return ""
        return f"the cluster cannot record that: {attempt.problem}"

    async def _end_stream_and_unblock_commits(self, seen: ObservedServer) -> str:
        """End the stream and stop commits from waiting for a standby. Returns an error message, or "" on success."""
        database = self._deps.get_state().databases.get(self._app)
        # An earlier ConfirmWalStream may still be in flight, so the local state alone cannot justify unblocking
        # commits.
        has_record = not self._is_ended or (database is not None and database.stream is not None)
        if has_record and (failure := await self._end_stream()):
            return failure
        # An earlier daemon may have edited the file and then exited before sending the reload signal.
        if seen.names_receiver or not self._is_released:
            try:
                await self._process.release()
            except OSError as error:
                return f"its setting synchronous_standby_names cannot be cleared: {error}"
            log.warning("database_protection_withdrawn", app=self._app)
            self._is_released = True
        return ""

"""Synchronous replication for PostgreSQL: maintain a standby and keep the cluster's record of it accurate.

A mirror (a node with a replica of the database's volume) gets the files in sync rounds (periodic snapshot transfers),
so on its own it would lose the latest commits in a failover. One mirror therefore runs a WAL receiver, which acts as
the synchronous standby. The cluster state records this WAL stream. The invariant is that while a stream is recorded as
confirmed, its mirror has every acknowledged commit.

The steps are ordered as in Patroni's synchronous mode. To add a standby: open a stream, let its receiver catch up, make
commits wait for the receiver, deliver a sync round with all earlier commits, and then confirm the stream. To remove a
standby: end the stream in the Raft log, and only then stop commits from waiting for it.

The daemons are not on the commit path, so commits continue while the daemon on either node restarts.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Protocol

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import ConfirmWalStream, OpenWalStream
from consensus.model.database import WalStream
from consensus.queries.volumes.architecture_warnings import has_different_architecture
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.databases import (
    find_database_volume_group,
    find_server_task,
    find_wal_stream,
    map_synchronous_standby_nodes,
    may_confirm_wal_stream,
)
from consensus.queries.volumes.volume_groups import get_desired_copy_count, has_damaged_data_on_node
from consensus.replica.background_proposals import ProposalAttempt, try_propose
from consensus.replica.proposer import Proposer
from consensus.store.state import State
from runtime.backoff import Backoff
from runtime.databases.config_files import MAX_SLOT_WAL_MIB, PREFIX
from runtime.databases.peer_calls import ServerStatus
from runtime.databases.psql_session import QueryFailed, describe_first_error
from runtime.databases.server import ReplicationProgress
from runtime.databases.waiting_commits import WaitingCommits
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

STALL_S = 5.0
"""How long commits wait for a WAL receiver that makes no progress before its stream is abandoned."""
PLACEHOLDER_STANDBY = f"{PREFIX}nobody"
"""A standby name that matches no receiver. It keeps commits blocked until a real receiver is configured."""
_RECEIVER_START_TIMEOUT_S = 40.0
"""How long a WAL receiver may take to start. If waiting for the receiver blocks commits that could otherwise proceed,
the limit is `STALL_S` instead.
"""
_TICK_S, _QUICK_TICK_S = 1.0, 0.2
_MAX_ROUND_AGE_S = 30.0
"""The maximum age of a mirror's last sync round for the mirror to count as keeping up."""
_WAKE_S = 1.5
_APPLY_S = 60.0
"""How long after a `remote_apply` commit the server is polled faster for such commits, and a warning is shown."""
_TRIM_BYTES = 16 << 20
_MAX_UNTRIMMED_BYTES = MAX_SLOT_WAL_MIB << 20
_FIRST_PAUSE_S, _LAST_PAUSE_S = 2.0, 60.0


class ReplicationServer(Protocol):
    """The methods of `Server` that this module needs."""

    async def observe_replication(self, standby: str) -> ReplicationProgress: ...
    async def set_sync_standby(self, standby: str) -> None: ...
    async def wait_for_standby_setting(self) -> None: ...
    async def set_up_receiver_access(self, stream_id: str) -> str: ...
    async def disconnect_receivers(self) -> None: ...
    async def cancel_commit_waits(self, waiters: Collection[str]) -> None: ...


class DeliveredRound(Protocol):
    @property
    def at_s(self) -> float: ...


class SyncRoundSender(Protocol):
    """The subset of the sender of sync rounds that this module needs.

    The sender is `runtime.volumes.mirrors.sender.ReplicationLink`.
    """

    @property
    def problem(self) -> str: ...
    @property
    def delivered(self) -> DeliveredRound | None: ...
    async def deliver(self) -> DeliveredRound: ...


class StreamRecordDeps(Struct, frozen=True, kw_only=True):
    """The dependencies for reading and updating the cluster's record of a WAL stream.

    Attributes:
        is_unfenced: returns whether an admin has allowed this node to keep writing to replicated volumes without a Raft
            leader.
    """

    node_id: str
    get_state: Callable[[], State]
    proposer: Proposer
    is_unfenced: Callable[[], bool]


class SyncReplicationDeps(StreamRecordDeps, frozen=True, kw_only=True):
    """The dependencies of `SyncReplication`: access to the cluster state and to the mirror nodes.

    Attributes:
        find_link: `(group id, epoch, node id)` → the link that sends sync rounds to that mirror, if this node has one.
        receive: `(stream, password, resumes)` → starts the WAL receiver and returns once it has logged in. Raises
            VolumeError.
        trim: `(stream, position)` → lets the mirror delete old WAL; see `TrimRequest`. Raises VolumeError.
        obstacle: if not empty, a reason to use no synchronous standby, regardless of what the server reports.
    """

    find_link: Callable[[str, int, str], SyncRoundSender | None]
    receive: Callable[[WalStream, str, bool], Awaitable[None]]
    trim: Callable[[WalStream, int], Awaitable[None]]
    obstacle: str = ""


class _GivenUp(Exception):
    """The WAL stream must be abandoned. The message gives the reason."""


def make_standby_name(stream_id: str) -> str:
    return f"{PREFIX}{stream_id}"


def must_wait_for_standby(state: State, app: str) -> bool:
    """Return whether a database's commits must block while it has no synchronous standby."""
    row, database = state.apps.get(app), state.databases.get(app)
    if row is None or database is None or database.data is None:
        return False
    return row.spec.without_copy == "wait" and get_desired_copy_count(state, database.data.volume) > 1


def may_commit_despite_stale_stream(deps: StreamRecordDeps, app: str, attempt: ProposalAttempt) -> bool:
    """Return whether commits may proceed without a standby after the attempt to end their WAL stream in Raft failed.

    The cluster state then still lists the stream. That is safe if no mirror would be promoted because of the stale
    record. It is also allowed if an admin has accepted the risk.
    """
    state = deps.get_state()
    database = state.databases.get(app)
    group = None if database is None else find_database_volume_group(state, database)
    if attempt.is_refused and group is None:
        # This happens with restored data, whose configuration files name a receiver of another cluster.
        return True
    return (group is not None and group.fence == "off") or deps.is_unfenced()


class SyncReplication:
    """The controller that maintains the synchronous standby of the database `app`.

    An instance lives as long as one SQL session with the server. The database's volume and data directory must already
    be recorded in the cluster state.

    Attributes:
        status: the current replication status, with `archives` left unset.
    """

    def __init__(self, app: str, server: ReplicationServer, deps: SyncReplicationDeps) -> None:
        self.status = ServerStatus()
        self.waiters = WaitingCommits()
        self._app = app
        self._server = server
        self._deps = deps
        self._ended = ""
        """The id of the last abandoned stream, which may still be in the cluster state."""
        self._failure = ""
        self._pauses: dict[str, Backoff] = {}
        self._again_at_s: dict[str, float] = {}
        self._has_slots = True
        self._may_have_record = True
        """Whether the cluster may have a stream recorded, or may still get one from a command in flight."""
        self._required: str | None = None
        self._is_confirming = False
        self._last: ReplicationProgress | None = None
        self._applied_s = -math.inf
        """When a commit last waited for the receiver to replay it."""

    @property
    def slow_commit_warning(self) -> str:
        """A warning about something that slows commits or may soon do so, or "" if there is none."""
        if self._last is not None and self._last.reload_error:
            return f"{_describe_reload_error(self._last)}. It may not start again, and its standby cannot be replaced"
        if trio.current_time() - self._applied_s < _APPLY_S:
            return "a session commits with synchronous_commit = remote_apply, which delays each commit: set it to on"
        return ""

    async def run(self) -> None:
        """Run until cancelled. Raises SessionLost and QueryFailed."""
        while True:
            if (stream := self._find_stream()) is not None:
                await self._supervise_stream(stream)
            await self._replace_stream()
            if self._find_stream() is None:
                is_stuck = self.status.commits == "waiting" and not self._must_wait_for_standby()
                await trio.sleep(_QUICK_TICK_S if is_stuck and not self._may_have_record else _TICK_S)

    async def _poll_replication_progress(self, standby: str) -> ReplicationProgress:
        seen = await self._server.observe_replication(standby)
        self._last = replace(seen, obstacle=self._deps.obstacle or seen.obstacle)
        self.waiters.record_waiting(seen.waiters)
        return self._last

    async def _set_sync_standby(self, standby: str, seen: ReplicationProgress) -> None:
        # While a configuration error makes the server ignore its files, rewriting them has no effect.
        if not seen.reload_error or standby != self._required:
            await self._server.set_sync_standby(standby)
            self._required = standby

    def _find_stream(self) -> WalStream | None:
        state = self._deps.get_state()
        stream = find_wal_stream(state, state.databases[self._app]) if self._app in state.databases else None
        if stream is None or stream.id == self._ended:
            return None
        task = find_server_task(state, state.databases[self._app])
        if task is not None and stream.task_id not in ("", task.id):
            return None
        # After a failover, the old primary keeps running briefly. Its WAL must not enter the new primary's stream.
        return stream if state.volume_groups[stream.group].writer == self._deps.node_id else None

    def _must_wait_for_standby(self) -> bool:
        return must_wait_for_standby(self._deps.get_state(), self._app)

    # -- without a stream

    async def _replace_stream(self) -> None:
        """End the recorded stream, open a new one if a mirror is eligible, and update whether commits wait."""
        before, seen, state = (
            self._last,
            await self._poll_replication_progress(PLACEHOLDER_STANDBY),
            self._deps.get_state(),
        )
        if (database := state.databases.get(self._app)) is None:
            return
        hindrance = seen.obstacle or _describe_reload_error(seen)
        node_id, lack = ("", hindrance) if hindrance else self._choose_standby_mirror()
        wanted = PLACEHOLDER_STANDBY if self._must_wait_for_standby() and not seen.obstacle else ""
        is_ours = seen.standby.startswith(PREFIX) or not seen.standby
        self._update_status(seen, self._failure if lack == "paused" else lack or "a synchronous standby is starting")
        # An earlier ConfirmWalStream may still be in flight, so the local state alone cannot justify unblocking
        # commits.
        if node_id or database.stream is not None or (self._may_have_record and seen.standby not in ("", wanted)):
            attempt = await try_propose(self._deps.proposer, OpenWalStream(self._app, self._deps.node_id, node_id))
            self._may_have_record = bool(node_id) or not attempt.is_accepted
            if not attempt.is_accepted and not may_commit_despite_stale_stream(self._deps, self._app, attempt):
                self._update_status(seen, f"the cluster cannot record the loss of the standby: {attempt.problem}")
                return
        if is_ours and seen.standby != wanted:
            await self._set_sync_standby(wanted, seen)
        # The setting does not take effect while a file has an error, nor during an immediate checkpoint.
        is_released = is_ours and not wanted and (seen.reload_error or not seen.standby)
        if is_released and before is not None and (stuck := before.waiters & seen.waiters):
            await self._server.cancel_commit_waits(stuck)
        if self._has_slots:
            await self._server.disconnect_receivers()
            self._has_slots = False

    def _choose_standby_mirror(self, but: str = "") -> tuple[str, str]:
        """Choose the mirror for a new stream, excluding the node `but`.

        Returns `(node id, "")`, or `("", reason)` if no mirror is eligible. The reason is "paused" for a mirror that is
        in backoff after a recent failure.
        """
        state, now_s = self._deps.get_state(), trio.current_time()
        group = find_database_volume_group(state, state.databases[self._app]) if self._app in state.databases else None
        if group is None or not group.mirrors:
            return "", "its volume has no replica on another node"
        lacks = {}
        for node_id in group.mirror_ids:
            link = self._deps.find_link(group.id, group.epoch, node_id)
            is_fresh = (
                link is not None and link.delivered is not None and now_s - link.delivered.at_s < _MAX_ROUND_AGE_S
            )
            if is_node_lost_or_removed(state, node_id):
                lacks[node_id] = f"node {node_id}, which has the replica, is down"
            elif link is not None and link.problem:
                lacks[node_id] = f"the replica is lagging: {link.problem}"
            elif not is_fresh and not self._must_wait_for_standby():
                lacks[node_id] = f"the replica on node {node_id} has not caught up yet"
            elif node_id == but or now_s < self._again_at_s.get(node_id, -math.inf):
                lacks[node_id] = "paused"
        # Databases whose volumes fail over together need the same mirror.
        taken = map_synchronous_standby_nodes(state, group).values()
        fit = sorted(
            (
                node_id not in taken,
                has_damaged_data_on_node(state, group.keys, node_id),
                has_different_architecture(state, group.writer, node_id),
                node_id,
            )
            for node_id in group.mirror_ids
            if node_id not in lacks
        )
        return (fit[0][-1], "") if fit else ("", min(lacks.values()))

    def _update_status(self, seen: ReplicationProgress, problem: str, stream: WalStream | None = None) -> None:
        receiver = seen.receiver if stream is not None else None
        is_confirmed = receiver is not None and receiver.is_synchronous and not problem
        self.status = ServerStatus(
            commits="confirmed" if is_confirmed else "waiting" if seen.standby.startswith(PREFIX) else "alone",
            stream="" if stream is None else stream.id,
            lag_bytes=None if receiver is None or not receiver.flushed else max(0, seen.position - receiver.flushed),
            problem=problem,
        )

    # -- with a stream

    async def _supervise_stream(self, stream: WalStream) -> None:
        """Supervise a WAL stream until it has ended or must be abandoned."""
        self._has_slots, self._may_have_record, began_s = True, True, trio.current_time()
        try:
            async with trio.open_nursery() as nursery:
                await self._poll_stream(stream, nursery)
                nursery.cancel_scope.cancel()
        except* (_GivenUp, VolumeError, QueryFailed) as errors:
            reason = describe_first_error(errors)
            self._failure = f"node {stream.node_id} cannot be the synchronous standby: {reason}"
            log.warning("wal_stream_given_up", app=self._app, node=stream.node_id, reason=reason)
            pauses = self._pauses.setdefault(stream.node_id, Backoff(first_s=_FIRST_PAUSE_S, last_s=_LAST_PAUSE_S))
            if trio.current_time() - began_s > _LAST_PAUSE_S:
                pauses.reset()
            self._again_at_s[stream.node_id] = trio.current_time() + pauses.next_delay_s()
        self._ended = stream.id

    async def _poll_stream(self, stream: WalStream, nursery: trio.Nursery) -> None:
        name, before, farthest = make_standby_name(stream.id), None, 0
        moved_s, started_s = trio.current_time(), -math.inf
        has_streamed, self._is_confirming = stream.is_confirmed, False
        positions: deque[tuple[float, int]] = deque()
        stored = WaitingCommits()
        nursery.start_soon(self._trim_received_wal_loop, stream, positions)
        while (current := self._find_stream()) is not None and current.id == stream.id:
            asked_s, seen = trio.current_time(), await self._poll_replication_progress(name)
            receiver = seen.receiver
            if seen.obstacle or (current.is_confirmed and seen.standby != name):
                raise _GivenUp(seen.obstacle or "the server no longer waits for it")
            if seen.reload_error and seen.standby != name:
                raise _GivenUp(_describe_reload_error(seen))
            await self._unblock_flushed_commits(stored, before or seen, seen)
            if not positions or seen.position - positions[-1][1] >= _TRIM_BYTES:
                positions.append((trio.current_time(), seen.position))
            if seen.position - positions[0][1] > _MAX_UNTRIMMED_BYTES:
                raise _GivenUp("its standby is too far behind")
            if _has_receiver_progressed(before, seen, farthest) or self._is_waiting_for_down_node(stream):
                moved_s = trio.current_time()
            is_patient = not seen.standby or (not has_streamed and self._is_only_possible_standby(stream))
            if asked_s - moved_s > (_RECEIVER_START_TIMEOUT_S if is_patient else STALL_S):
                raise _GivenUp("its WAL receiver does not respond")
            if receiver is None and started_s < moved_s and not self._is_waiting_for_down_node(stream):
                started_s = trio.current_time()
                password = await self._server.set_up_receiver_access(stream.id)
                nursery.start_soon(self._deps.receive, stream, password, has_streamed)
            elif receiver is not None and receiver.is_streaming and receiver.flushed:
                has_streamed = True
                if seen.standby != name:
                    await self._set_sync_standby(name, seen)
                elif receiver.is_synchronous and not current.is_confirmed and self._may_confirm_stream():
                    self._is_confirming = True
                    nursery.start_soon(self._confirm_stream, stream)
            self._update_status(seen, self._explain_blocked_commits(stream, seen), stream)
            before, farthest = seen, max(farthest, 0 if receiver is None else receiver.flushed)
            is_calm = current.is_confirmed and receiver is not None and asked_s - self._applied_s > _APPLY_S
            await trio.sleep(_TICK_S if is_calm else _QUICK_TICK_S)

    async def _unblock_flushed_commits(
        self, stored: WaitingCommits, before: ReplicationProgress, seen: ReplicationProgress
    ) -> None:
        """Unblock the commits whose WAL the receiver has flushed.

        With `remote_apply`, they would wait forever, because the receiver never replays WAL.
        """
        flushed = seen.receiver.flushed if seen.receiver is not None and seen.receiver.is_synchronous else -1
        covered = {key for each in (before, seen) if flushed >= each.position for key in each.waiters}
        stored.record_waiting(key for key in seen.waiters if key in covered or key in stored)
        # On a busy machine, any commit may be slow to notice that its wait is over.
        is_known = trio.current_time() - self._applied_s < _APPLY_S
        if applying := stored.list_older_than(_QUICK_TICK_S / 2 if is_known else _WAKE_S):
            self._applied_s = trio.current_time()
            await self._server.cancel_commit_waits(applying)

    def _may_confirm_stream(self) -> bool:
        state = self._deps.get_state()
        return (
            not self._is_confirming
            and self._app in state.databases
            and may_confirm_wal_stream(state, state.databases[self._app])
        )

    def _explain_blocked_commits(self, stream: WalStream, seen: ReplicationProgress) -> str:
        if self._is_waiting_for_down_node(stream):
            return f"node {stream.node_id}, which has the replica, is down"
        return "" if seen.receiver and seen.receiver.is_synchronous else "a synchronous standby is starting"

    def _is_waiting_for_down_node(self, stream: WalStream) -> bool:
        """Return whether the stream's node is down and commits would block even without this stream.

        In that case the stream is kept, so that the node remains eligible for failover.
        """
        return is_node_lost_or_removed(self._deps.get_state(), stream.node_id) and self._is_only_possible_standby(
            stream
        )

    def _is_only_possible_standby(self, stream: WalStream) -> bool:
        """Return whether commits would stay blocked without this stream, because no other mirror can replace it."""
        return self._must_wait_for_standby() and not self._choose_standby_mirror(but=stream.node_id)[0]

    async def _confirm_stream(self, stream: WalStream) -> None:
        await self._server.wait_for_standby_setting()
        await self._wait_for_sync_round(stream)
        confirm = ConfirmWalStream(self._app, stream.id)
        while not (await try_propose(self._deps.proposer, confirm)).is_answered:  # noqa: ASYNC110
            await trio.sleep(_TICK_S)
        # The command may have been refused, or may be undone, while the stream goes on.
        await trio.sleep(_TICK_S)
        self._is_confirming = False

    async def _wait_for_sync_round(self, stream: WalStream) -> None:
        """Wait until the mirror has received a sync round that includes all commits so far."""
        find_link = partial(self._deps.find_link, stream.group, stream.epoch, stream.node_id)
        is_delivered = trio.Event()

        async def deliver(link: SyncRoundSender) -> None:
            await link.deliver()
            is_delivered.set()

        while not is_delivered.is_set():
            async with trio.open_nursery() as nursery:
                if (link := find_link()) is not None:
                    nursery.start_soon(deliver, link)
                # A link that has been replaced never delivers.
                while find_link() is link and not is_delivered.is_set():
                    with trio.move_on_after(_QUICK_TICK_S):
                        await is_delivered.wait()
                nursery.cancel_scope.cancel()

    async def _trim_received_wal_loop(self, stream: WalStream, positions: deque[tuple[float, int]]) -> None:
        """Periodically let the mirror delete received WAL that its volume replica already contains.

        `positions` holds pairs of a time and the WAL position that the server had reached by then.
        """
        while True:
            await trio.sleep(_TICK_S)
            link = self._deps.find_link(stream.group, stream.epoch, stream.node_id)
            round_s = -math.inf if link is None or link.delivered is None else link.delivered.at_s
            if not (covered := [position for at_s, position in positions if at_s <= round_s][1:]):
                continue
            try:
                await self._deps.trim(stream, covered[-1])
            except VolumeError as error:
                log.info("wal_not_trimmed", app=self._app, node=stream.node_id, reason=str(error))
                continue
            while positions[0][1] < covered[-1]:
                positions.popleft()


def _describe_reload_error(seen: ReplicationProgress) -> str:
    return seen.reload_error and f"the server cannot reload its settings: {seen.reload_error}"


def _has_receiver_progressed(before: ReplicationProgress | None, seen: ReplicationProgress, farthest: int) -> bool:
    """Return whether the receiver has replied since `before`, and has caught up or flushed past `farthest`."""
    if seen.receiver is None or before is None:
        return False
    has_replied = before.receiver is None or seen.receiver.replied != before.receiver.replied
    return has_replied and (seen.receiver.flushed >= before.position or seen.receiver.flushed > farthest)

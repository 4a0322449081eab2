"""The writer's side of volume replication: sends a group's rounds (consistent snapshot sets) to one mirror.

Each link has its own connection and pace, so a slow mirror does not delay the others.
"""

import math
from collections import deque
from collections.abc import Callable
from typing import NoReturn

import structlog
import trio
from msgspec import Struct

from consensus.model.volume_group import SYNC_INTERVAL_S
from runtime.backoff import Backoff
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError
from runtime.peers.rpc import NodeRpc
from runtime.volumes.mirrors.btrfs_processes import ProgramFailed, start_send
from runtime.volumes.mirrors.consistent_snapshots import NestedSubvolume, Snapshot
from runtime.volumes.mirrors.lag_clock import Stamp
from runtime.volumes.mirrors.services import KEEP_ROUND, KeepRequest
from runtime.volumes.mirrors.snapshot_rounds import SnapshotRound, SnapshotRounds
from runtime.volumes.mirrors.wire import IDLE_S, SERVICE, Follow, Offer, Part, ReplicationStream, Reply, SliceEnd
from runtime.volumes.pool.pool import PoolUnavailable
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

_RECORD_TIMEOUT_S = 600.0
"""Timeout for a mirror to sync a round to its disk. After an initial copy, that can mean gigabytes."""
_FIRST_PAUSE_S = 0.25
_MAX_PAUSE_S = 4.0
_MAX_PAUSE_AFTER_DATA_S = 300.0
_BYTES_PER_SECOND_OF_PAUSE = 16 << 20
"""Scales the retry delay with the bytes sent, so that a large failing transfer does not occupy the network all day."""
_FAILURES_BEFORE_FULL_COPY = 2
_LOG_INTERVAL_S = 60.0
UNREACHABLE_AFTER_S = 30.0
"""How long a mirror must be failing before the snapshots kept for it may be deleted to free space."""


class DeliveredRound(Struct, frozen=True, kw_only=True):
    """A round that the mirror has recorded. `at_s` is `SnapshotRound.at_s`, and `duration_s` is measured from then."""

    round: str
    at_s: float
    duration_s: float
    size_bytes: int
    is_full: bool


class _MirrorFailed(Exception):
    def __init__(self, reply: Reply) -> None:
        super().__init__(reply.problem)
        self.blames_stream = reply.blames_stream


class ReplicationLink:
    """The replication link to the mirror on `node_id`. Times use trio's clock.

    Rounds (sets of snapshots) start at multiples of `period_s`. If `get_interval_s` returns an interval above the
    default, they start at multiples of that interval.

    Attributes:
        delivered: the last delivered round; None until this link has delivered one.
        is_current: whether the mirror has a round from this epoch; None until it has reported.
        problem: why the last attempt failed; "" once a round has arrived.
        needs_person: whether the problem persists until a user changes the volume.
        failing_s, failed_s: the times of the first and the last failure since a round arrived.
        rebuilding: the keys for which the mirror requests a full copy, because its replica is damaged.
        heard_at_s: when the mirror last responded, or else when the link started.
        confirmed_s: if the mirror is promoted, it has all writes before this time.
        unanswered_since_s: since when the link has been waiting for the mirror; infinite while it is not waiting.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        node_id: str,
        follow: Follow,
        rounds: SnapshotRounds,
        period_s: float,
        get_interval_s: Callable[[], float],
        on_change: Callable[[], None],
    ) -> None:
        self.node_id = node_id
        self.delivered: DeliveredRound | None = None
        self.is_current: bool | None = None
        self.problem = ""
        self.needs_person = False
        self.rebuilding: frozenset[str] = frozenset()
        self.began_s = self.heard_at_s = self.failing_s = self.failed_s = trio.current_time()
        self._logged_at_s = -math.inf
        self.confirmed_s, self.unanswered_since_s = -math.inf, math.inf
        self._on_change = on_change
        self._nodes = nodes
        self._follow = follow
        self._rounds = rounds
        self._period_s = period_s
        self._get_interval_s = get_interval_s
        self._wanted_s = -math.inf
        self._hurry = trio.Event()
        self._changed = trio.Event()
        self._stamps: deque[tuple[float, Stamp]] = deque()
        """The timestamps that the mirror sent on this connection, with their arrival times."""
        self._bad_streams = 0
        self._sent_bytes = 0
        """Bytes sent since the last delivered round."""

    async def wait_changed(self) -> None:
        """Wait for the next delivered round, failure or initial reply from the mirror."""
        await self._changed.wait()

    def hurry(self) -> None:
        """Request a round with all writes so far, without waiting for the next period."""
        self._wanted_s = trio.current_time()
        self._hurry.set()

    async def deliver(self) -> DeliveredRound:
        """Request an immediate round, and wait until the mirror has it."""
        self.hurry()
        wanted_s = self._wanted_s
        while self.delivered is None or self.delivered.at_s < wanted_s:
            await self.wait_changed()
        return self.delivered

    async def run(self) -> None:
        """Run until cancelled."""
        pauses = Backoff(first_s=_FIRST_PAUSE_S, last_s=_MAX_PAUSE_S)
        while True:
            before, self._sent_bytes = self.delivered, 0
            try:
                await self._replicate_until_failure()
            except (OSError, PoolUnavailable) as error:
                self.unanswered_since_s = math.inf
                self._bad_streams += isinstance(error, ProgramFailed) and error.blames_stream
                self._record_failure(f"on node {self._nodes.node_id}: {error}", isinstance(error, NestedSubvolume))
            if self.delivered is not before:
                pauses.reset()
            wasted_s = min(self._sent_bytes / _BYTES_PER_SECOND_OF_PAUSE, _MAX_PAUSE_AFTER_DATA_S)
            await trio.sleep(max(pauses.next_delay_s(), wasted_s))

    async def _replicate_until_failure(self) -> None:
        """Send rounds over one connection until the mirror fails. Errors from this node's pool are propagated."""
        await self._rounds.open()
        self._start_response_timer()
        try:
            async with self._nodes.open_stream(self.node_id, SERVICE, self._follow) as stream:
                await self._send_rounds(ReplicationStream(stream))
        except _MirrorFailed as error:
            self._bad_streams += error.blames_stream
            self._record_failure(f"on node {self.node_id}: {error}")
        except VolumeError as error:
            self._record_failure(f"node {self.node_id} has newer data than the writer, and cannot retain it: {error}")
        except trio.TooSlowError:
            self._record_failure(f"node {self.node_id} does not accept data")
        except (PeerError, FrameError) as error:
            self._record_failure(f"node {self.node_id} does not respond: {error}")
        if self.failed_s - self.failing_s >= UNREACHABLE_AFTER_S:
            await self._rounds.free_snapshots_if_pool_full(self.node_id)

    def _start_response_timer(self) -> None:
        self.unanswered_since_s = min(self.unanswered_since_s, trio.current_time())

    def _record_failure(self, problem: str, needs_person: bool = False) -> None:
        self.failed_s = now_s = trio.current_time()
        if not self.problem:
            self.failing_s = now_s
        if not self.problem or (problem != self.problem and now_s >= self._logged_at_s + _LOG_INTERVAL_S):
            log.warning("copy_delayed", volumes=sorted(self._follow.keys), node=self.node_id, reason=problem)
            self._logged_at_s = now_s
        self.problem, self.needs_person = problem, needs_person
        self._notify()

    async def _send_rounds(self, wire: ReplicationStream) -> NoReturn:
        self._stamps.clear()
        self._record_mirror_state(await self._read_reply(wire, IDLE_S))
        if self._rounds.find_snapshots_lost_by_writer(self.node_id):
            await self._nodes.call(self.node_id, KEEP_ROUND, KeepRequest(self._follow.group, self._nodes.node_id))
        self._notify()
        while True:
            self._hurry = trio.Event()
            tick_s = trio.current_time() // self._period_s * self._period_s
            not_before_s = max(tick_s, self._wanted_s, self._stamps[0][0])
            taken = await self._rounds.take(self.node_id, not_before_s, is_new=bool(self.rebuilding))
            await self._send_round(wire, taken)
            if taken.at_s >= self._wanted_s and not self.rebuilding:
                await self._wait_until_due(taken.at_s)

    async def _wait_until_due(self, last_s: float) -> None:
        """Wait until the round after the one at `last_s` is due. A user may shorten the interval during the wait."""
        while not self._hurry.is_set():
            interval_s = self._get_interval_s()
            step_s = self._period_s if interval_s == SYNC_INTERVAL_S else interval_s
            due_s, now_s = (last_s // step_s + 1) * step_s, trio.current_time()
            if now_s >= due_s:
                return
            with trio.move_on_at(min(due_s, now_s + self._period_s)):
                await self._hurry.wait()

    async def _send_round(self, wire: ReplicationStream, taken: SnapshotRound) -> None:
        offer = self._build_round_offer(taken)
        self._start_response_timer()
        await wire.send(offer)
        is_full = False
        for part in offer.parts:
            if part.is_sent:
                trusts_parent = self._bad_streams < _FAILURES_BEFORE_FULL_COPY and part.key not in offer.rebuilt
                parent = self._rounds.find_common_parent(self.node_id, part.key) if trusts_parent else ""
                is_full |= not parent
                await self._send_snapshot(wire, taken.snapshots[part.key], parent)
        reply = await self._read_reply(wire, _RECORD_TIMEOUT_S if self._sent_bytes else IDLE_S)
        self._record_mirror_state(reply)
        self.unanswered_since_s = math.inf
        if reply.is_binding:
            self.confirmed_s = taken.at_s
        duration_s = trio.current_time() - taken.at_s
        if self.problem or self.delivered is None or is_full:
            volumes = sorted(self._follow.keys)
            log.info("copy_current", volumes=volumes, node=self.node_id, full=is_full, size_bytes=self._sent_bytes)
        self.delivered = DeliveredRound(
            round=taken.id, at_s=taken.at_s, duration_s=duration_s, size_bytes=self._sent_bytes, is_full=is_full
        )
        self.problem, self.needs_person, self._bad_streams, self._sent_bytes = "", False, 0, 0
        self._notify()

    def _build_round_offer(self, taken: SnapshotRound) -> Offer:
        # Only a stamp that arrived before the round was taken is certainly older than its data.
        while len(self._stamps) > 1 and self._stamps[1][0] <= taken.at_s:
            self._stamps.popleft()
        arrived_s, stamp = self._stamps[0]
        parts = (
            Part(
                key,
                each.path.name,
                each.info.uuid,
                not self._rounds.mirror_has_snapshot(self.node_id, key, each.path.name),
            )
            for key, each in sorted(taken.snapshots.items())
        )
        return Offer(
            round=taken.id,
            parts=tuple(parts),
            stamp=stamp,
            after_s=taken.at_s - arrived_s,
            data_at_s=taken.data_at_s,
            keep=self._rounds.list_shared_snapshots(self.node_id),
            rebuilt=self.rebuilding,
        )

    async def _send_snapshot(self, wire: ReplicationStream, snapshot: Snapshot, parent: str) -> None:
        async with start_send(snapshot.path, snapshot.path.with_name(parent) if parent else None) as program:
            is_last = False
            while not is_last:
                size_bytes, is_last = await wire.send_slice(program.socket)
                self._sent_bytes += size_bytes
                if is_last:
                    # Check the exit status: a failed program's stream also ends, and must not count as complete.
                    await program.finish()
                await wire.send(SliceEnd(is_last))
                await self._read_reply(wire, _RECORD_TIMEOUT_S)
                self.unanswered_since_s = trio.current_time()

    async def _read_reply(self, wire: ReplicationStream, timeout_s: float) -> Reply:
        while True:
            with trio.fail_after(timeout_s):
                reply = await wire.receive(Reply)
            self.heard_at_s = trio.current_time()
            if reply.problem:
                raise _MirrorFailed(reply)
            if not reply.is_verifying:
                return reply

    def _record_mirror_state(self, reply: Reply) -> None:
        self._stamps.append((trio.current_time(), reply.stamp))
        self._rounds.record_mirror_snapshots(self.node_id, reply.held)
        self.is_current, self.rebuilding = reply.is_current, reply.damaged

    def _notify(self) -> None:
        self._on_change()
        self._changed.set()
        self._changed = trio.Event()

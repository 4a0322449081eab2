"""The public API of the Raft package: `RaftNode` runs one Raft node on trio."""

import random
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Literal

import msgspec
import structlog
import trio

from consensus.raft.commit_index_file import CommitMarkWriter
from consensus.raft.group_commit import GroupCommitter
from consensus.raft.interfaces import RaftLinks, StateMachine
from consensus.raft.log_record import REGULAR
from consensus.raft.node_status import NO_LEADERSHIP, LeadershipStatus
from consensus.raft.pysyncobj_types import Node
from consensus.raft.tick_loop import TickLoop
from consensus.raft.wait_primitives import ConditionWaiters, WaitableCounter

from .config import RaftConfig
from .core import Core
from .errors import (
    ApplyFailed,
    BarrierFailed,
    EntryTooLarge,
    NotLeader,
    RaftError,
    StorageFull,
    TransferFailed,
)
from .proposal import Proposal
from .state_transfer import StateTransfer
from .storage import Storage, create_storage, has_identity, open_storage
from .transport import make_transport_factory

_log = structlog.get_logger()


class AppliedProposal(msgspec.Struct, frozen=True):
    """The result of a successful proposal: its log index and the state machine's return value."""

    index: int
    result: Any


class RaftNode(StateTransfer):
    """One Raft node, with proposals, linearizable reads, membership changes and leadership transfer.

    Before the very first `run`, call `found` on the first node of a cluster, and `join_as_learner` on every other node.
    Later starts read everything from `data_dir`.
    """

    def __init__(
        self,
        *,
        node_id: str,
        data_dir: Path,
        links: RaftLinks,
        fsm: StateMachine,
        config: RaftConfig,
        rng: random.Random,
    ) -> None:
        super().__init__()
        config.validate()
        self.node_id = node_id
        self._data_dir = data_dir
        self._links = links
        self._fsm = fsm
        self._config = config
        self._rng = rng
        self._first_voters: tuple[str, ...] | None = None
        self._joined_at = (0, 0)
        self._hints: set[str] = set()
        self.image_failed: Callable[[str], None] = lambda reason: None
        """Called if the state machine finds its state corrupt while taking a snapshot. Must not raise."""
        self.may_relay: Callable[[], bool] = lambda: True
        """Returns whether every node's version supports message relaying (`relaying`)."""
        self._storage: Storage | None = None
        self._mark: CommitMarkWriter | None = None
        self._pump: TickLoop
        """The tick loop. Initialised whenever `_core` is set."""
        self._applied = WaitableCounter()
        self._confirmed = ConditionWaiters()
        self._leadership_changed = trio.Event()

    # First start.

    @property
    def is_data_dir_initialised(self) -> bool:
        """Whether the data directory is already initialised. If so, call neither `found` nor `join_as_learner`."""
        return has_identity(self._data_dir)

    def found(self) -> None:
        """Bootstrap a new cluster at the next `run`, with this node as the only voter."""
        self._first_voters = (self.node_id,)

    def join_as_learner(self, voters: Sequence[str], joined_at: tuple[int, int] = (0, 0)) -> None:
        """Join the cluster of `voters` as a learner at the next `run`.

        `joined_at` is a member's `applied_position` from a time when this node's id was no voter.
        """
        self._first_voters, self._joined_at = tuple(voters), joined_at
        self.add_voter_hints(voters)

    def add_voter_hints(self, voters: Sequence[str]) -> None:
        """Add nodes to contact when searching for the leader.

        A learner needs this if all voters were replaced while it was offline.
        """
        self._hints |= set(voters) - {self.node_id}
        if self._core is not None:
            self._core.transport.add_leader_hints(self._hints)
            self._core.pump_soon()

    # Running.

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the node until cancelled.

        Reports `started` once the state is restored from disk: the snapshot, and the entries after it that are known
        to be committed. Later entries wait for a leader.

        Raises:
            StorageError: the files cannot be used.
            OSError: the disk fails.
        """
        storage = await trio.to_thread.run_sync(self._open_storage)
        try:
            marked = await trio.to_thread.run_sync(storage.read_commit_index)
            if storage.snapshot is not None:
                (await trio.to_thread.run_sync(self._fsm.load, storage.snapshot.state))()
                storage.snapshot = None
            durability = GroupCommitter(storage.journal)
            core = self._make_core(storage, durability, marked)
            self._mark = CommitMarkWriter(self._data_dir, storage.journal, marked, self._config.commit_mark_s)
            self._pump = pump = TickLoop(core, self._publish_tick_results)
            durability.flushed, core.pump_soon = self._on_flush, pump.request_tick
            async with trio.open_nursery() as nursery:
                core.start_soon = nursery.start_soon
                if core.predates_admission(storage.journal.last.index):
                    # The catch-up was interrupted, so the voters in the log may all be former ones.
                    self.add_voter_hints(storage.admission.voters)
                self._core, self._storage = core, storage
                self._links.listen(self)
                core.transport.start()
                core.transport.add_leader_hints(self._hints)
                nursery.start_soon(durability.run)
                nursery.start_soon(self._persist_voters)
                self._publish_tick_results()
                nursery.start_soon(pump.run)
                await self._applied.wait(marked)
                task_status.started()
        finally:
            self._record_commit_index()
            if self._core is not None:
                self._core.transport.destroy()
                self._core = None
                self._publish_tick_results()
            if self._mark is not None:
                mark, self._mark = self._mark, None
                await mark.aclose()
            storage.close()

    def _on_flush(self) -> None:
        self._pump.on_flush_finished()
        self._record_commit_index()

    def _record_commit_index(self) -> None:
        if self._mark is not None:
            self._mark.advance(self.commit_index)

    def _open_storage(self) -> Storage:
        if self._first_voters is not None:
            create_storage(self._data_dir, self.node_id, self._first_voters, self._joined_at)
            self._first_voters = None
        return open_storage(self._data_dir, self.node_id, self._config.segment_bytes)

    def _make_core(self, storage: Storage, durability: GroupCommitter, commit_index: int) -> Core:
        core = Core(
            node_id=self.node_id,
            config=self._config,
            journal=storage.journal,
            voters=storage.voters,
            fsm=self._fsm,
            snapshots=storage.snapshots,
            durability=durability,
            transport=make_transport_factory(self._links),
            rng=self._rng,
            clock=trio.lowlevel.current_clock().current_time,
            applied_index=storage.applied_index,
            commit_index=commit_index,
            committed_voters=storage.committed_voters,
            admission=storage.admission,
        )
        durability.full = core.set_storage_full
        core.image_failed = lambda reason: self.image_failed(reason)
        core.may_relay = lambda: self.may_relay()
        return core

    def _publish_tick_results(self) -> None:
        """Publish the results of a tick, waking tasks that wait for an index, a condition or a leader change."""
        core = self._core
        self._applied.advance(0 if core is None else core.last_applied)
        self._record_commit_index()
        self._confirmed.wake_satisfied_waiters()
        leadership = NO_LEADERSHIP if core is None else self._read_leadership(core)
        if leadership != self._leadership:
            self._leadership = leadership
            self._leadership_changed.set()
            self._leadership_changed = trio.Event()

    def _read_leadership(self, core: Core) -> LeadershipStatus:
        leader = core.leader
        voters = core.committed_voters
        return LeadershipStatus(
            leader_id=None if leader is None else leader.id,
            is_leader=core.is_leader(),
            term=core.term,
            role="voter" if self.node_id in voters else "learner",
            voters=voters,
        )

    async def _persist_voters(self) -> None:
        """Persist each newly committed voter set for the next start."""
        leadership = self._leadership
        while True:
            kept = leadership.voters
            while leadership.voters == kept:
                leadership = await self.wait_leadership_change(leadership)
            if self._storage is not None and self._core is not None:
                committed = self._core.committed_voters_index, self._core.committed_voters
                try:
                    await trio.to_thread.run_sync(self._storage.save_voters, *committed)
                except OSError as error:
                    # Harmless: the log has the voter set too. After a restart, this node may briefly report an older
                    # set.
                    _log.warning("raft_voters_not_kept", node_id=self.node_id, error=str(error))

    # LinkReceiver: events of the links.

    def on_message(self, node_id: str, body: Any) -> None:
        if self._core is not None:
            self._core.receive(node_id, body)
            if self._core.is_other_voter(node_id):
                self._pump.tick_inline()
            else:
                # There may be hundreds of learners, so their messages are handled together.
                self._core.pump_soon()

    def up(self, node_id: str) -> None:
        if self._core is not None:
            self._core.transport.link_up(node_id)
            self._core.pump_soon()

    def down(self, node_id: str) -> None:
        if self._core is not None:
            self._core.transport.link_down(node_id)
            self._core.pump_soon()

    def refused(self, node_id: str) -> None:
        if self._core is not None:
            self._core.on_link_refused(node_id)
            self._core.pump_soon()

    # Waiting.

    async def wait_caught_up(self, node_id: str) -> None:
        """Wait until `caught_up(node_id)` is true. Raises `NotLeader` if this node loses leadership."""
        await self._confirmed.wait(lambda: not self.is_leader or self.caught_up(node_id))
        if not self.is_leader:
            raise NotLeader(self.leader_id)

    async def wait_replicated(self) -> None:
        """Wait until the connected followers have the entries that are committed now, or this node does not lead."""
        index = self.commit_index
        await self._confirmed.wait(lambda: self._core is None or not self._core.has_follower_without(index))

    async def wait_applied(self, index: int) -> None:
        """Return once this node has applied the entry `index`."""
        await self._applied.wait(index)

    async def wait_leadership_change(self, seen: LeadershipStatus) -> LeadershipStatus:
        """Wait until the leadership status differs from `seen`, and return the new status."""
        while self._leadership == seen:
            await self._leadership_changed.wait()
        return self._leadership

    # Operations of the leader.

    async def propose(self, entry: bytes, *, timeout_s: float) -> AppliedProposal:
        """Append `entry` to the log, and return once this node has applied it.

        Raises:
            ProposalRefused: the entry was not applied and never will be. The subclass says why.
            OutcomeUnknown: the entry may have been applied, or may be later.
            ApplyFailed: the state machine raised an error.
        """
        core, began_s = self._check_can_propose(entry), time.monotonic()
        answer = self._queue_proposal(core, entry, timeout_s)
        if core.is_quiet():
            # The node is idle, so send the entry now instead of waiting for the next event loop iteration.
            self._pump.tick_inline()
        else:
            # The next tick sends it in a batch with the other proposals of this event loop iteration.
            core.pump_soon()
        await answer.over.wait()
        return self._finish_proposal(answer, began_s, timeout_s)

    async def propose_batch(self, entries: Sequence[bytes], *, timeout_s: float) -> list[AppliedProposal | RaftError]:
        """Propose a batch of independent entries, and return each entry's result or exception.

        Raises:
            ProposalRefused: none of the entries was proposed. The subclass says why.
        """
        core, began_s = self._check_can_propose(max(entries, key=len, default=b"")), time.monotonic()
        answers = [self._queue_proposal(core, entry, timeout_s) for entry in entries]
        core.pump_soon()
        outcomes: list[AppliedProposal | RaftError] = []
        for answer in answers:
            if not answer.over.is_set():
                await answer.over.wait()
            try:
                outcomes.append(self._finish_proposal(answer, began_s, timeout_s))
            except RaftError as error:
                # Drop the traceback, which would form a reference cycle through `outcomes`.
                outcomes.append(error.with_traceback(None))
        return outcomes

    def _check_can_propose(self, entry: bytes) -> Core:
        """Check that `entry` may be proposed now, and return the core. Raises `ProposalRefused`."""
        if len(entry) > self._config.entry_bytes_max:
            raise EntryTooLarge(len(entry), self._config.entry_bytes_max)
        return self._require_leader()

    def _queue_proposal(self, core: Core, entry: bytes, timeout_s: float) -> Proposal:
        answer = self._make_proposal(core, timeout_s)
        self._proposals += 1
        self._proposals_failed += 1
        core.queue_command(REGULAR + entry, answer)
        return answer

    def _finish_proposal(self, answer: Proposal, began_s: float, timeout_s: float) -> AppliedProposal:
        index, result = answer.get_outcome(timeout_s)
        self._proposals_failed -= 1
        self._commit_latency.add(time.monotonic() - began_s)
        if isinstance(result, ApplyFailed):
            raise result
        return AppliedProposal(index, result)

    async def add_voter(self, node_id: str, *, timeout_s: float) -> None:
        """Promote a learner to voter, and wait until the change is committed.

        Only one membership change can be in progress. Raises the errors of `propose`, including `ChangeRefused`.
        """
        await self._change_voter_set("add", node_id, timeout_s)

    async def remove_voter(self, node_id: str, *, timeout_s: float) -> None:
        """Demote a voter to learner. A leader may remove itself, and then steps down.

        Raises the same errors as `add_voter`.
        """
        await self._change_voter_set("rem", node_id, timeout_s)

    async def _change_voter_set(self, kind: Literal["add", "rem"], node_id: str, timeout_s: float) -> None:
        core = self._require_leader()
        with trio.move_on_after(timeout_s):
            await self._confirmed.wait(lambda: core.has_applied_own_term() or not core.is_leader())
        core = self._require_leader()
        answer = self._make_proposal(core, timeout_s)
        core.propose_voter_change(kind, node_id, answer)
        core.pump_soon()
        await answer.over.wait()
        answer.get_outcome(timeout_s)

    def _make_proposal(self, core: Core, timeout_s: float) -> Proposal:
        answer = Proposal(core)
        self._pump.set_event_after(timeout_s, answer.over)
        return answer

    def send_commit(self, node_id: str) -> None:
        """Send the leader's commit index to a voter immediately, instead of with the next append.

        Use this when that voter is waiting for an entry to be applied.
        """
        if self._core is not None:
            self._core.send_commit(node_id)

    @property
    def is_behind(self) -> bool:
        """Whether the log has entries that this node has not applied, and that may be committed."""
        core = self._core
        if core is None:
            return False
        known: int = self.get_read_index() if core.is_leader() else core.journal.last.index
        return self._applied.value < known

    def get_read_index(self) -> int:
        """Return the highest index that may have been acknowledged to a client, assuming this node still leads.

        Raises `NotLeader`.
        """
        core = self._core
        if core is None or not core.is_leader():
            raise NotLeader(self.leader_id)
        # A new leader knows what its predecessors committed only once the first entry of its own term commits.
        return max(core.commit_index, core.noop_index or 0)

    async def read_barrier(self, *, timeout_s: float) -> int:
        """Confirm leadership with a new round of heartbeats, and return the read index.

        A replica must have applied that index to serve a linearizable read (Ongaro's dissertation, section 6.4). Raises
        `NotLeader` or `BarrierFailed`.
        """
        core = self._require_leader()
        term = core.term
        index = self.get_read_index()
        exchange = core.begin_leadership_check()

        def still_leads() -> bool:
            return core is self._core and core.is_leader() and core.term == term

        with trio.move_on_after(timeout_s):
            await self._confirmed.wait(lambda: not still_leads() or core.is_confirmed(exchange))
            if still_leads():
                return index
            raise NotLeader(self.leader_id)
        raise BarrierFailed(f"no quorum responded within {timeout_s} s")

    async def transfer_leadership(self, successor: str | None = None, *, timeout_s: float) -> None:
        """Transfer the leadership to the voter `successor`, by default to the one with the longest log.

        Proposals wait until the transfer ends. A slow disk extends the timeout, because the successor must first sync
        the whole log. Raises NotLeader or TransferFailed.
        """
        core = self._require_leader()
        if successor is not None and successor not in core.voter_history.latest:
            raise TransferFailed(f"node {successor} is not a voter")
        core.begin_transfer(successor)
        core.pump_soon()
        try:
            with trio.move_on_after(timeout_s + 2 * self.flush_duration_s):
                await self._confirmed.wait(lambda: not core.is_leader())
                return
            raise TransferFailed(f"no voter took over within {timeout_s} s")
        finally:
            core.end_transfer()
            core.pump_soon()

    def _require_leader(self) -> Core:
        core = self._core
        if core is not None and core.storage_full and core.leader in (None, Node(self.node_id)):
            raise StorageFull("no room on disk for the log")
        if core is None or not core.is_leader():
            raise NotLeader(self.leader_id)
        return core

"""Typed adapter for the private interface of the PySyncObj 0.3.17 Raft library.

Each Raft protocol mixin in `corrections` subclasses `SyncObjBase` and overrides a few methods. The PySyncObj version is
pinned, and `tests/consensus/raft/test_pysyncobj_adapter.py` fails if one of the private names changes.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

import pysyncobj.serializer
import pysyncobj.syncobj
from pysyncobj import SyncObj, SyncObjConf

from consensus.raft.group_commit import GroupCommitter
from consensus.raft.interfaces import StateMachine
from consensus.raft.pickle_replacement import MsgpackPickleStandIn
from consensus.raft.pysyncobj_types import Callback, Message, Node

from .config import RaftConfig
from .follower_progress import FollowerProgress
from .journal import Journal
from .snapshot_store import SnapshotStore
from .transport import LinkTransport
from .voter_set import VoterHistory, VoterSet

PINNED_VERSION = "0.3.17"


def patch_pysyncobj() -> None:
    """Monkey-patch PySyncObj to use msgpack instead of pickle, and our `Journal`. Idempotent.

    PySyncObj creates its journal with the module-level `createJournal(conf.journalFile)`; `SyncObjBase` passes an open
    `Journal` in place of the file name.
    """
    pysyncobj.syncobj.pickle = MsgpackPickleStandIn
    pysyncobj.serializer.pickle = MsgpackPickleStandIn
    pysyncobj.syncobj.createJournal = _accept_open_journal


def _accept_open_journal(journal: Journal) -> Journal:
    if not isinstance(journal, Journal):
        raise TypeError("PySyncObj accepts only a consensus.raft Journal in this process")
    return journal


class SyncObjBase(SyncObj, ABC):  # type: ignore[misc]
    """Base class of the Raft mixins: `SyncObj` with typed private fields, and shared state and helpers."""

    _SyncObj__raftLog: Journal
    _SyncObj__raftState: int
    _SyncObj__raftLeader: Node | None
    _SyncObj__raftCurrentTerm: int
    _SyncObj__votedForNodeId: str | None
    _SyncObj__raftCommitIndex: int
    _SyncObj__raftLastApplied: int
    _SyncObj__raftNextIndex: dict[Node, int]
    _SyncObj__raftMatchIndex: dict[Node, int]
    _SyncObj__noopIDx: int | None
    _SyncObj__selfNode: Node
    _SyncObj__otherNodes: set[Node]
    _SyncObj__readonlyNodes: set[Node]
    _SyncObj__connectedNodes: set[Node]
    _SyncObj__commandsWaitingCommit: dict[int, list[tuple[int, Callback]]]
    _SyncObj__commandsQueue: Any
    _SyncObj__transport: LinkTransport
    _SyncObj__needLoadDumpFile: bool

    def __init__(
        self,
        *,
        node_id: str,
        config: RaftConfig,
        journal: Journal,
        voters: VoterHistory,
        fsm: StateMachine,
        snapshots: SnapshotStore,
        durability: GroupCommitter,
        transport: Callable[..., LinkTransport],
        rng: random.Random,
        clock: Callable[[], float],
    ) -> None:
        patch_pysyncobj()
        self.node_id = node_id
        self.settings = config
        self.journal = journal
        self.voter_history = voters
        self.fsm = fsm
        self.snapshots = snapshots
        self.durability = durability
        self.rng = rng
        self.clock = clock
        self.progress: dict[Node, FollowerProgress] = {}
        """Replication progress of each follower, while this node is the leader."""
        self.storage_full = False
        self.committed_voters: VoterSet = voters.latest
        self.committed_voters_index = 0
        self.wants_pump = False
        """Set when a tick exhausted its time budget, so that the next tick should follow immediately."""
        self.pump_soon: Callable[[], None] = lambda: None
        """Callback that requests a tick."""
        others = [Node(voter) for voter in voters.latest if voter != node_id]
        super().__init__(Node(node_id), others, self._build_syncobj_conf(), nodeClass=Node, transportClass=transport)
        # `RaftNode` loads the snapshot before it makes the core; the library's own dump file is never used.
        self._SyncObj__needLoadDumpFile = False
        self.transport = self._SyncObj__transport

    def _build_syncobj_conf(self) -> Any:
        config = self.settings
        return SyncObjConf(
            autoTick=False,
            useFork=False,
            dynamicMembershipChange=True,
            commandsWaitLeader=False,
            commandsQueueSize=config.queue_entries_max,
            raftMinTimeout=config.election_timeout_min_s,
            raftMaxTimeout=config.election_timeout_max_s,
            appendEntriesPeriod=config.heartbeat_s,
            appendEntriesUseBatch=True,
            appendEntriesBatchSizeBytes=config.batch_bytes,
            leaderFallbackTimeout=config.leader_fallback_s,
            connectionTimeout=max(3.5, 2 * config.election_timeout_max_s),
            journalFile=self.journal,
        )

    def followers(self) -> set[Node]:
        """Return the voters and learners that this node replicates to when it is the leader."""
        return self._SyncObj__otherNodes | self._SyncObj__readonlyNodes

    def is_follower(self, node: Node) -> bool:
        """Whether `node` is one of `followers`."""
        return node in self._SyncObj__otherNodes or node in self._SyncObj__readonlyNodes

    def is_voter(self) -> bool:
        """Whether this node is in the newest voter set of its log."""
        return self.node_id in self.voter_history.latest

    def is_other_voter(self, node_id: str) -> bool:
        """Whether `node_id` is another node in the newest voter set of the log."""
        return node_id in self._SyncObj__otherNodes

    def is_quorum(self, agreeing: set[str]) -> bool:
        """Whether `agreeing` contains a majority of the newest voter set."""
        voters = self.voter_history.latest
        return 2 * sum(voter in agreeing for voter in voters) > len(voters)

    def pass_to_pysyncobj(self, node: Node, message: Message) -> None:
        """Let PySyncObj itself handle a message from `node`."""
        SyncObj._SyncObj__onMessageReceived(self, node, message)

    # Methods that one mixin implements and other mixins call.

    @abstractmethod
    def step_down(self, term: int, why: str) -> None:
        """Become a follower. Implemented in `corrections.elections`."""

    @abstractmethod
    def follow_leader(self, node: Node, message: Message, verified_index: int) -> None:
        """Record the leader and its commit index. Implemented in `corrections.elections`."""

    @abstractmethod
    def replicate(self) -> None:
        """Send pending entries and heartbeats to voters. Implemented in `corrections.replication`."""

    @abstractmethod
    def receive(self, node_id: str, body: Any) -> None:
        """Queue a received message. Implemented in `core`."""

    @abstractmethod
    def answers(self, node: Node) -> bool:
        """Return whether a follower is responsive. Implemented in `corrections.commitment`."""

    @abstractmethod
    def most_advanced_voter(self) -> Node | None:
        """Return the connected voter with the longest log. Implemented in `corrections.commitment`."""

    @abstractmethod
    def sync_peers_with_voter_set(self) -> None:
        """Sync PySyncObj's peer list with the log's voter set. Implemented in `corrections.membership`."""

    @abstractmethod
    def fail_skipped_proposals(self, index: int) -> None:
        """Fail the proposals up to `index`, which a snapshot skipped. Implemented in `corrections.applying`."""

"""PySyncObj 0.3.17 as this package uses it: the private names that the corrections rely on, with their types.

Every correction is a subclass of `Library` that overrides the few methods concerned. The version is pinned, and
`tests/consensus/raft/test_library.py` fails when one of these names changes.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

import pysyncobj.serializer
import pysyncobj.syncobj
from pysyncobj import SyncObj, SyncObjConf

from .codec import PlainCodec
from .config import RaftConfig
from .durability import Durability
from .follower_progress import FollowerProgress
from .journal import Journal
from .library_types import Callback, Message, Node
from .links import StateMachine
from .snapshot_store import SnapshotStore
from .transport import LinkTransport
from .voter_set import VoterHistory, VoterSet

PINNED_VERSION = "0.3.17"


def install_codec_and_journal() -> None:
    """Replace pickle and the stock journal in the library. Idempotent.

    The library makes its journal with the module-level `createJournal(conf.journalFile)`; `Library` passes an open
    `Journal` in place of the file name.
    """
    pysyncobj.syncobj.pickle = PlainCodec
    pysyncobj.serializer.pickle = PlainCodec
    pysyncobj.syncobj.createJournal = _accept_open_journal


def _accept_open_journal(journal: Journal) -> Journal:
    if not isinstance(journal, Journal):
        raise TypeError("PySyncObj accepts only a consensus.raft Journal in this process")
    return journal


class Library(SyncObj, ABC):  # type: ignore[misc]
    """`SyncObj`, with types for its private fields and with the state and methods that the corrections share."""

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
        durability: Durability,
        transport: Callable[..., LinkTransport],
        rng: random.Random,
        clock: Callable[[], float],
    ) -> None:
        install_codec_and_journal()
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
        """Of each follower, while this node leads."""
        self.storage_full = False
        self.committed_voters: VoterSet = voters.latest
        self.committed_voters_index = 0
        self.wants_pump = False
        """A tick used up its slice of time: the next one should follow at once."""
        self.pump_soon: Callable[[], None] = lambda: None
        """Requests a tick."""
        others = [Node(voter) for voter in voters.latest if voter != node_id]
        super().__init__(Node(node_id), others, self._library_settings(), nodeClass=Node, transportClass=transport)
        # `RaftNode` loads the snapshot before it makes the core; the library's own dump file is never used.
        self._SyncObj__needLoadDumpFile = False
        self.transport = self._SyncObj__transport

    def _library_settings(self) -> Any:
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
        """Voters and learners that this node replicates to when it leads."""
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

    def pass_to_library(self, node: Node, message: Message) -> None:
        """Let PySyncObj itself handle a message from `node`."""
        SyncObj._SyncObj__onMessageReceived(self, node, message)

    # Methods that one correction defines and others call.

    @abstractmethod
    def step_down(self, term: int, why: str) -> None:
        """See `corrections.elections`."""

    @abstractmethod
    def follow_leader(self, node: Node, message: Message, verified_index: int) -> None:
        """See `corrections.elections`."""

    @abstractmethod
    def replicate(self) -> None:
        """See `corrections.replication`."""

    @abstractmethod
    def receive(self, node_id: str, body: Any) -> None:
        """See `core`."""

    @abstractmethod
    def answers(self, node: Node) -> bool:
        """See `corrections.commitment`."""

    @abstractmethod
    def most_advanced_voter(self) -> Node | None:
        """See `corrections.commitment`."""

    @abstractmethod
    def follow_voters(self) -> None:
        """See `corrections.membership`."""

    @abstractmethod
    def forget_waiting(self, index: int) -> None:
        """See `corrections.applying`."""

"""Typed adapter for the PySyncObj 0.3.17 Raft library, and the only module that uses the library's private names.

Each Raft protocol mixin subclasses `SyncObjBase`, and sees the library's state as plain attributes. The library and the
mixins share each collection. Values that get reassigned, such as the term, are stored under their plain names, and the
library reaches them through properties. That direction is faster, because the mixins read them far more often.

The library's own tick never runs. Its version is pinned, and `tests/consensus/raft/test_pysyncobj_adapter.py` fails if
one of the private names changes.
"""

import random
from abc import ABC, abstractmethod
from collections.abc import Callable
from operator import attrgetter
from queue import Empty
from typing import Any

import pysyncobj.serializer
import pysyncobj.syncobj
from pysyncobj import SyncObj, SyncObjConf

from consensus.raft.group_commit import GroupCommitter
from consensus.raft.interfaces import StateMachine
from consensus.raft.pickle_replacement import MsgpackPickleStandIn
from consensus.raft.pysyncobj_types import LEADER, Callback, Message, Node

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


def _redirect_to(name: str) -> property:
    """Return a property that reads and writes the attribute `name` of the same object."""
    return property(attrgetter(name), lambda self, value: setattr(self, name, value))


class SyncObjBase(SyncObj, ABC):  # type: ignore[misc]
    """Base class of the Raft mixins: `SyncObj` behind plain, typed names, with shared state and helpers."""

    role: int
    """FOLLOWER, CANDIDATE or LEADER."""
    leader: Node | None
    term: int
    voted_for: str | None
    commit_index: int
    last_applied: int
    noop_index: int | None
    """The index of the empty entry with which this node began its last term as leader."""

    _SyncObj__raftState = _redirect_to("role")
    _SyncObj__raftLeader = _redirect_to("leader")
    _SyncObj__raftCurrentTerm = _redirect_to("term")
    _SyncObj__votedForNodeId = _redirect_to("voted_for")
    _SyncObj__raftCommitIndex = _redirect_to("commit_index")
    _SyncObj__raftLastApplied = _redirect_to("last_applied")
    _SyncObj__noopIDx = _redirect_to("noop_index")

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
        self.has_commands = False
        self.wants_pump = False
        """Set when a tick exhausted its time budget, so that the next tick should follow immediately."""
        self.pump_soon: Callable[[], None] = lambda: None
        """Callback that requests a tick."""
        others = [Node(voter) for voter in voters.latest if voter != node_id]
        super().__init__(Node(node_id), others, self._build_syncobj_conf(), nodeClass=Node, transportClass=transport)
        self.transport: LinkTransport = self._SyncObj__transport
        # These collections are shared with the library: change them in place, and never reassign them.
        self.other_voters: set[Node] = self._SyncObj__otherNodes
        self.learners: set[Node] = self._SyncObj__readonlyNodes
        self.connected: set[Node] = self._SyncObj__connectedNodes
        self.next_index: dict[Node, int] = self._SyncObj__raftNextIndex
        self.match_index: dict[Node, int] = self._SyncObj__raftMatchIndex
        self.awaiting_commit: dict[int, list[tuple[int, Callback]]] = self._SyncObj__commandsWaitingCommit
        """The term and callback of each proposal, by the index of its entry. Missing keys default to an empty list."""

    def _build_syncobj_conf(self) -> Any:
        config = self.settings
        return SyncObjConf(
            autoTick=False,
            useFork=False,
            # The voter set is derived from the log, so the library need not look for changes in each entry.
            dynamicMembershipChange=False,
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
        return self.other_voters | self.learners

    def is_follower(self, node: Node) -> bool:
        """Whether `node` is one of `followers`."""
        return node in self.other_voters or node in self.learners

    def is_leader(self) -> bool:
        return self.role == LEADER

    def is_voter(self) -> bool:
        """Whether this node is in the newest voter set of its log."""
        return self.node_id in self.voter_history.latest

    def is_other_voter(self, node_id: str) -> bool:
        """Whether `node_id` is another node in the newest voter set of the log."""
        return node_id in self.other_voters

    def is_quorum(self, agreeing: set[str]) -> bool:
        """Whether `agreeing` contains a majority of the newest voter set."""
        voters = self.voter_history.latest
        return 2 * sum(voter in agreeing for voter in voters) > len(voters)

    # Calls into the library.

    def pass_to_pysyncobj(self, node: Node, message: Message) -> None:
        """Let PySyncObj itself handle a message from `node`."""
        self._SyncObj__onMessageReceived(node, message)

    def set_term_and_vote(self, term: int, voted_for: str | None) -> None:
        """Change the term and the vote. The next flush of the journal makes them durable."""
        self._SyncObj__setCurrentTerm(term, voted_for)

    def become_leader(self) -> None:
        """Take the leader's role, reset the followers' indexes, and replicate an empty entry."""
        self._SyncObj__onBecomeLeader()

    def queue_command(self, command: bytes, callback: Callback) -> None:
        """Queue a command for the next tick. `callback` gets QUEUE_FULL if there is no room."""
        self.has_commands = True
        self._applyCommand(command, callback)

    def take_command(self) -> tuple[bytes, Callback] | None:
        """Remove and return the oldest queued command, or None."""
        try:
            return self._SyncObj__commandsQueue.get_nowait()  # type: ignore[no-any-return]
        except Empty:
            self.has_commands = False
            return None

    def on_voter_connected(self, node: Node) -> None:
        self._SyncObj__onNodeConnected(node)

    def on_learner_connected(self, node: Node) -> None:
        self._SyncObj__onReadonlyNodeConnected(node)

    def on_disconnected(self, node: Node) -> None:
        self._SyncObj__onNodeDisconnected(node)

    def forget_learner(self, node: Node) -> None:
        self._SyncObj__onReadonlyNodeDisconnected(node)

    # Calls from the library.

    def _SyncObj__sendAppendEntries(self) -> None:
        self.replicate()

    def _SyncObj__sendNextNodeIdx(
        self, node: Node, reset: bool = False, nextNodeIdx: int | None = None, success: bool = False
    ) -> None:
        self.respond_to_append(
            node, self.journal.last.index + 1 if nextNodeIdx is None else nextNodeIdx, reset, success
        )

    def _SyncObj__setState(self, newState: int) -> None:
        """Set the role without the cost of its property, because a follower does so for each append."""
        self.role = newState

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Return a dummy timeout: `elections` keeps its own deadline, and nothing reads the library's."""
        return 0.0

    # Methods that one mixin implements and other mixins call.

    @abstractmethod
    def step_down(self, term: int, why: str) -> None:
        """Become a follower. Implemented in `elections`."""

    @abstractmethod
    def follow_leader(self, node: Node, message: Message, verified_index: int) -> None:
        """Record the leader and its commit index. Implemented in `elections`."""

    @abstractmethod
    def replicate(self) -> None:
        """Send pending entries and heartbeats to voters. Implemented in `log_replication`."""

    @abstractmethod
    def respond_to_append(self, node: Node, next_index: int, reset: bool = False, success: bool = False) -> None:
        """Send the response to an append. Implemented in `log_matching`."""

    @abstractmethod
    def receive(self, node_id: str, body: Any) -> None:
        """Queue a received message. Implemented in `core`."""

    @abstractmethod
    def answers(self, node: Node) -> bool:
        """Return whether a follower is responsive. Implemented in `commitment`."""

    @abstractmethod
    def most_advanced_voter(self) -> Node | None:
        """Return the connected voter with the longest log. Implemented in `commitment`."""

    @abstractmethod
    def sync_peers_with_voter_set(self) -> None:
        """Sync PySyncObj's peer list with the log's voter set. Implemented in `membership_changes`."""

    @abstractmethod
    def fail_skipped_proposals(self, index: int) -> None:
        """Fail the proposals up to `index`, which a snapshot skipped. Implemented in `applying`."""

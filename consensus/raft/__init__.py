"""The replicated log: a Raft implementation on trio, built on PySyncObj's `SyncObj` class.

Elections, replication, commitment, membership changes, snapshots, storage and transport are implemented here. PySyncObj
supplies the node's state variables, its command queue and some state transitions.

Create a `RaftNode` with `RaftLinks`, which carry its messages, and a `StateMachine`, to which it applies entries.

**The node, on trio**

- `node`: `RaftNode`, which runs the core and offers proposals, read barriers and membership changes.
- `node_status`, `state_transfer`: base classes of `RaftNode`, for read-only status and for state export and import.
- `tick_loop`: runs a tick (one pass of the core's event processing) when a timer is due or input has arrived.
- `proposal`, `wait_primitives`: the outcome of a proposal, and waiting for the results of ticks without polling.
- `interfaces`: the Protocols that a caller implements. `config`, `errors`, `metrics`: settings, exceptions and
  counters.

**The core, which does no I/O itself**

- `core`: `Core` dispatches each message to its handler and orders the work of a tick.
- `pysyncobj_adapter`, `pysyncobj_types`, `pickle_replacement`: plain names for PySyncObj's private ones, its types, and
  msgpack instead of pickle.
- `messages`: message formats and their validation. `transport`: PySyncObj's transport interface on `RaftLinks`.
- `relay_routes`: routing through other voters during a partial partition.
- `follower_progress`: the leader's replication state for one follower. `voter_set`: the voters at each log index.

**The parts of Raft, as mixins that `Core` combines**

- `elections`: pre-votes, the sender's term in every response, adaptive timeouts, and tracking of the leader.
- `log_matching`: a follower truncates its log only on a conflict, and commits only verified entries.
- `log_replication`: the leader keeps one request in flight to each follower.
- `learner_replication`: the leader replicates to learners in rounds, outside the commit path.
- `learner_discovery`: a new leader finds its learners without waiting for a timeout.
- `commitment`: the leader counts its own entries once they are durable, and steps down without a quorum.
- `leadership_transfer`: leadership transfer to another voter.
- `relaying`: voters relay messages around broken links.
- `applying`: each committed entry is applied exactly once, even if its handler raises.
- `membership_changes`: one voter change at a time, with the voter set derived from the log.
- `log_compaction`: snapshots, which keep recent entries in the log and do not block the event loop.

**Storage**

- `storage`: opens the data directory and cross-checks its files. `offline_tools`: tools for a stopped node's files.
- `journal`: the in-memory log and its pending writes. `group_commit`, `flush_thread`: group commit and its thread.
- `journal_segments`, `segment`, `log_record`: the on-disk log: its directory, one segment file, and one entry.
- `durable_length_file`: records how much of the log is durable. `commit_index_file`: records how much is committed.
- `vote_file`: the persistent term and vote.
- `legacy_journal_migration`: migrates the single-file log of earlier versions.
- `snapshot`, `snapshot_store`: the snapshot file, and its transfer to followers.
- `durable_file`: atomic file replacement with corruption detection.

**Design decisions**

- A learner is a node that is not in the voter set of its own log. It never campaigns, but it votes when asked, as Raft
  requires of every server. It becomes a voter when its log says so, without a new SyncObj, so its state machine never
  regresses.
- The log is a directory of segments. Compaction removes whole files, and never rewrites durable data.
- The leader sends to voters in every tick, and to learners in separate rounds (`learner_replication`).
- The latency of a single write is dominated by thread and task wake-ups, so these are avoided. The event loop blocks
  briefly for a small sync on a fast disk, a lone proposal is sent in the event loop step that makes it, and a voter's
  message is handled in the step that receives it. A new commit index is piggybacked on the next append, unless a node
  that forwarded a command is waiting for it.
- There is no periodic tick: the tick loop sleeps until `Core.next_tick_s`.
- The voter set is derived from the log alone. A separate copy could disagree with the log after a crash.
"""

from consensus.raft.interfaces import LinkReceiver, RaftLinks, StateMachine
from consensus.raft.node_status import LeadershipStatus

from .config import RaftConfig
from .errors import (
    ApplyFailed,
    BarrierFailed,
    ChangeRefused,
    EntryTooLarge,
    NotLeader,
    NotRunning,
    OutcomeUnknown,
    ProposalError,
    ProposalRefused,
    ProposalTimeout,
    QueueFull,
    RaftError,
    StorageDamaged,
    StorageError,
    StorageFull,
    StorageMisused,
    TransferFailed,
)
from .metrics import LATENCY_BUCKETS_S, HistogramSnapshot, RaftMetrics
from .node import AppliedProposal, RaftNode

__all__ = [
    "LATENCY_BUCKETS_S",
    "AppliedProposal",
    "ApplyFailed",
    "BarrierFailed",
    "ChangeRefused",
    "EntryTooLarge",
    "HistogramSnapshot",
    "LeadershipStatus",
    "LinkReceiver",
    "NotLeader",
    "NotRunning",
    "OutcomeUnknown",
    "ProposalError",
    "ProposalRefused",
    "ProposalTimeout",
    "QueueFull",
    "RaftConfig",
    "RaftError",
    "RaftLinks",
    "RaftMetrics",
    "RaftNode",
    "StateMachine",
    "StorageDamaged",
    "StorageError",
    "StorageFull",
    "StorageMisused",
    "TransferFailed",
]

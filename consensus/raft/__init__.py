"""The replicated log: a Raft implementation on trio, built on PySyncObj's `SyncObj` class.

Elections, replication, commitment, membership changes, snapshots, storage and transport are implemented here. PySyncObj
supplies the node's state variables, its command queue and some state transitions.

Create a `RaftNode` with `RaftLinks`, which carry its messages, and a `StateMachine`, to which it applies entries.

**The node, on trio**

- `node`: `RaftNode`, which runs the core and offers proposals, barriers and changes of the voters.
- `view`, `state_transfer`: its base classes: what other code can read of it, and export and replacement of its state.
- `pump`: runs the core's ticks when something is due or has arrived.
- `proposal`, `waiting`: the outcome of a proposal, and waiting for the results of ticks without polling.
- `links`: the Protocols that a caller implements. `config`, `errors`, `metrics`: settings, error tree and counters.

**The core, without I/O of its own**

- `core`: `Core` passes each message to its handler and orders the work of a tick.
- `corrections`: the parts of the Raft protocol, which replace or extend PySyncObj's.
- `library`, `library_types`, `codec`: PySyncObj's private interface, its types, and msgpack instead of pickle.
- `messages`: the messages between nodes, and the check of what arrives. `transport`: PySyncObj's transport over links.
- `relays`: routes through other voters in a partial partition.
- `follower_progress`: what the leader knows of one follower. `voter_set`: who votes at each index of the log.

**Files**

- `storage`: opens the data directory and checks its files against each other. `offline`: works on a stopped node.
- `journal`: the log in memory, with its queued changes. `durability`, `flush_thread`: when and where they are synced.
- `journal_segments`, `segment`, `record`: the log on disk: a folder, a file of it, and an entry in that.
- `journal_mark`: how much of the log is durable. `commit_mark`: how much of it is committed.
- `votes`: term and vote.
- `one_file_journal`: converts the log of earlier versions.
- `snapshot`, `snapshot_store`: a snapshot file, and its transfer to followers.
- `durable_file`: replaces a small file atomically, and detects damage.

**Decisions**

- A learner is a node that is not in the voter set of its own log. It never campaigns, but it votes when asked, as Raft
  requires of every server. It becomes a voter when its log says so, without a new SyncObj, so its state machine never
  regresses.
- The log is a folder of segments. Compaction removes whole files, and never rewrites durable data.
- The leader sends to voters in every tick, and to learners in rounds of their own (`corrections.fan_out`).
- A single write is a chain of wake-ups, each of which costs more than the work itself. Therefore the event loop blocks
  briefly for a small sync on a fast disk, a lone proposal is sent in the step that makes it, and a message from a voter
  is handled in the step that receives it. The commit index waits for the next append, unless a node that forwarded a
  command needs it.
- There is no periodic tick: the pump sleeps until `Core.next_tick_s`.
- The voter set is derived from the log alone. A copy beside the log could differ from it after a crash.
"""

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
from .links import LinkReceiver, RaftLinks, StateMachine
from .metrics import LATENCY_BUCKETS_S, Latencies, RaftMetrics
from .node import Applied, RaftNode
from .view import Leadership

__all__ = [
    "LATENCY_BUCKETS_S",
    "Applied",
    "ApplyFailed",
    "BarrierFailed",
    "ChangeRefused",
    "EntryTooLarge",
    "Latencies",
    "Leadership",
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

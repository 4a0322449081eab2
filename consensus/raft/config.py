"""Raft settings, and the reasons for their defaults."""

import msgspec

from .journal_segments import SEGMENT_BYTES


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Raft timing and size settings. Times are in seconds, sizes in bytes."""

    election_timeout_min_s: float = 0.8
    """Minimum time without leader contact before a follower starts an election.

    It spans several heartbeats. `elections` extends it for slow disks and networks.
    """
    election_timeout_max_s: float = 1.7
    """Upper end of the random election timeout. The spread avoids split votes."""
    heartbeat_s: float = 0.25
    """Heartbeat interval from the leader to an idle voter. More than three fit in the minimum election timeout.

    Each heartbeat costs over a millisecond of CPU, which is most of what an idle node uses.
    """
    commit_news_s: float = 0.003
    """How long a new commit index waits to be piggybacked on an append.

    Sending it separately costs as much as an append.
    """
    learner_heartbeat_s: float = 0.7
    """Heartbeat interval for learners, of which there may be hundreds. It is shorter than the interval at which the
    node-to-node connection sends pings.
    """
    learner_pace_s: float = 0.0002
    """Pause per learner between replication rounds: the minimum time between rounds is this value times the number of
    learners.

    A few learners thus get new entries immediately, while many use at most half of the leader's time.
    """
    learner_adoption_s: float = 0.001
    """Pause per learner while a new leader starts replicating to its learners, so that writes are not held up."""
    fan_out_slice_s: float = 0.002
    """How long the leader sends to learners before it yields to the event loop."""
    leader_fallback_s: float = 2.0
    """How long a leader may go without responses from a quorum before it steps down.

    A follower forgets a leader that has been silent for the same time.
    """
    exchange_timeout_s: float = 3.0
    """Time after which an unacknowledged append or snapshot chunk is resent, as the link may have dropped it."""
    inbox_slice_s: float = 0.003
    """Time budget per tick for handling messages, before yielding to the event loop. Proposals get a separate budget of
    the same length.
    """
    step_slice_s: float = 0.004
    """Time budget for handling messages inline, in the event loop step that receives them.

    Together with the other budgets, this bounds one step, which must stay below the 20 ms limit on loop lag.
    """
    look_around_s: float = 0.5
    """Interval of background maintenance: announcing this node to the leader, and expiring silent non-voters.

    It is twice as long on an idle node.
    """

    entry_bytes_max: int = 128 * 1024
    queue_entries_max: int = 4096
    """Maximum number of proposals queued at the leader."""
    batch_bytes: int = 1024 * 1024
    """Maximum size of the entries in one append: well above `entry_bytes_max`, below the peer frame limit."""
    batch_entries: int = 1024
    apply_slice_s: float = 0.005
    """How long a tick applies entries before it yields to the event loop."""

    commit_mark_s: float = 0.1
    """Minimum interval between writes of the persisted commit index, each of which is an fdatasync.

    A node that is killed and restarts without a leader cannot apply the entries of about this last interval.
    """
    segment_bytes: int = SEGMENT_BYTES
    """Size of one log segment file. Compaction removes whole files, so up to this much extra is retained."""
    snapshot_after_entries: int = 10_000
    snapshot_after_bytes: int = 64 * 1024 * 1024
    """Log size that triggers compaction, even with fewer entries than `snapshot_after_entries`."""
    snapshot_chunk_bytes: int = 256 * 1024
    tail_entries_kept: int = 2_000
    """Entries kept before the snapshot's index, so that a follower that is slightly behind needs no snapshot."""
    caught_up_entries: int = 200
    """A follower that lacks at most this many committed entries counts as caught up."""
    guest_expiry_s: float = 10.0
    """How long a non-voter may be silent before its link is dropped."""

    @classmethod
    def local(cls) -> RaftConfig:
        """Return the preset for tests and single-machine clusters, with elections within a second."""
        return cls(
            election_timeout_min_s=0.3,
            election_timeout_max_s=0.6,
            heartbeat_s=0.05,
            learner_heartbeat_s=0.1,
            leader_fallback_s=0.8,
            exchange_timeout_s=1.0,
            look_around_s=0.1,
        )

    def validate(self) -> None:
        """Raise `ValueError`, listing the settings that are invalid or contradict each other."""
        problems = [text for wrong, text in self._list_validation_checks() if wrong]
        if problems:
            raise ValueError("; ".join(problems))

    def _list_validation_checks(self) -> list[tuple[bool, str]]:
        return [
            (self.heartbeat_s <= 0, "heartbeat_s must be positive"),
            (self.look_around_s <= 0, "look_around_s must be positive"),
            (
                self.election_timeout_min_s <= 3 * self.heartbeat_s,
                "election_timeout_min_s must be over three heartbeat_s",
            ),
            (
                self.election_timeout_max_s <= self.election_timeout_min_s,
                "election_timeout_max_s must be over election_timeout_min_s",
            ),
            (
                self.leader_fallback_s <= self.election_timeout_min_s,
                "leader_fallback_s must be over election_timeout_min_s",
            ),
            (self.entry_bytes_max <= 0, "entry_bytes_max must be positive"),
            (self.batch_bytes < 2 * self.entry_bytes_max, "batch_bytes must hold two entries of entry_bytes_max"),
            (self.segment_bytes < 1024, "segment_bytes must be at least 1024"),
            (self.batch_entries < 1, "batch_entries must be at least 1"),
            (self.queue_entries_max < 1, "queue_entries_max must be at least 1"),
            (self.snapshot_after_entries < 2, "snapshot_after_entries must be at least 2"),
            (self.tail_entries_kept < 0, "tail_entries_kept must not be negative"),
            (
                self.tail_entries_kept >= self.snapshot_after_entries,
                "tail_entries_kept must be under snapshot_after_entries",
            ),
        ]

"""Settings of the replicated log, and the reasons for their defaults."""

from __future__ import annotations

import msgspec

from .journal_segments import SEGMENT_BYTES


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Times in seconds, sizes in bytes."""

    election_timeout_min_s: float = 0.8
    """A follower that hears no leader for this long may ask for votes. Several heartbeats. `corrections.elections`
    extends it for slow disks and networks."""
    election_timeout_max_s: float = 1.7
    """Upper end of the random election timeout. The spread avoids split votes."""
    heartbeat_s: float = 0.25
    """The interval of the leader's messages to a voter without new entries: more than three in the shortest election
    timeout. Each costs more than a millisecond of CPU, which is most of what an idle node uses."""
    commit_news_s: float = 0.003
    """How long a new commit index waits for an append that carries it. A message of its own costs as much as one."""
    learner_heartbeat_s: float = 0.7
    """As `heartbeat_s`, for learners, of which there may be hundreds. Below the peer channel's ping interval."""
    learner_pace_s: float = 0.0002
    """The shortest time between rounds to learners, for each learner: a few learners get new entries at once, and many
    take at most half of the leader's time."""
    fan_out_slice_s: float = 0.002
    """How long the leader sends to learners before it yields to the event loop."""
    leader_fallback_s: float = 2.0
    """A leader steps down when no quorum has answered for this long. A follower forgets a leader after this silence."""
    exchange_timeout_s: float = 3.0
    """An append or snapshot chunk without an answer is sent again after this, because the link may have dropped it."""
    inbox_slice_s: float = 0.003
    """How long a tick reads messages, and again proposals, before it yields to the event loop."""
    step_slice_s: float = 0.004
    """Messages are answered in the step of the event loop that receives them until such answers have taken this long.
    Together with the other slices this bounds one step, which must stay below the limit of 20 ms on loop lag."""
    look_around_s: float = 0.5
    """The interval of work that is not urgent: greeting a leader and expiring guests. Twice as long on an idle node."""

    entry_bytes_max: int = 128 * 1024
    queue_entries_max: int = 4096
    """The limit of queued proposals at one leader."""
    batch_bytes: int = 1024 * 1024
    """The limit of the entries in one append: well above `entry_bytes_max`, and below the peer channel's frame
    limit."""
    batch_entries: int = 1024
    apply_slice_s: float = 0.005
    """How long a tick applies entries before it yields to the event loop."""

    commit_mark_s: float = 0.1
    """The shortest time between two writes of the commit mark, each of which is an fdatasync. A node that is killed
    and then finds no leader lacks the entries of about this time."""
    segment_bytes: int = SEGMENT_BYTES
    """The size of one file of the log. Compaction removes whole files, so up to this much is kept in excess."""
    snapshot_after_entries: int = 10_000
    snapshot_after_bytes: int = 64 * 1024 * 1024
    """A log of this size is compacted, even if it has fewer than `snapshot_after_entries`."""
    snapshot_chunk_bytes: int = 256 * 1024
    tail_entries_kept: int = 2_000
    """Entries kept before the snapshot's index, so that a follower that is slightly behind needs no snapshot."""
    caught_up_entries: int = 200
    """A follower that lacks at most this many committed entries counts as caught up."""
    guest_expiry_s: float = 10.0
    """A node that is no voter is forgotten after this silence."""

    @classmethod
    def local(cls) -> RaftConfig:
        """Preset for tests and clusters on one machine: elections within a second."""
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
        """Raises ValueError that names the settings that contradict each other."""
        problems = [text for wrong, text in self._checks() if wrong]
        if problems:
            raise ValueError("; ".join(problems))

    def _checks(self) -> list[tuple[bool, str]]:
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

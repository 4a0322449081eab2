"""How far the leader has replicated its log to one follower."""

from __future__ import annotations

from .snapshot_store import SnapshotSending


class FollowerProgress:
    """What the leader knows of one follower. Times are seconds on the leader's clock."""

    def __init__(self, now_s: float) -> None:
        self.in_flight: int | None = None
        """The exchange that awaits its answer; new entries wait for it."""
        self.in_flight_since_s = now_s
        self.is_link_proven = False
        """Whether the follower has answered on this connection. A starting daemon accepts one before its log runs."""
        self.last_sent_s = 0.0
        """When the last message that counts as a heartbeat was sent."""
        self.last_exchange = 0
        """The newest exchange that was sent, whether or not it is in flight."""
        self.sent_commit = 0
        """The highest commit index that the follower may adopt: the leader's, but not past the entries that the same
        message compared with the follower's log."""
        self.answered = 0
        """The newest exchange that was answered: the follower still accepted this leader after it was sent."""
        self.matched_after = 0
        """The newest exchange at the time of the last success. Later ones build on what the follower had then."""
        self.heard_s = now_s
        """When the follower answered last."""
        self.unlinked: list[str] = []
        """The voters to which the follower had no link then. Versions before 0.7.0 report none."""
        self.snapshot: SnapshotSending | None = None

    def close(self) -> None:
        """End the transfer of a snapshot, if one is under way."""
        if self.snapshot is not None:
            self.snapshot.close()
            self.snapshot = None

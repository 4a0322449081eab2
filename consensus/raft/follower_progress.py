"""The Raft leader's replication progress for one follower."""

from .snapshot_store import OutgoingSnapshot


class FollowerProgress:
    """The leader's replication state for one follower.

    An *exchange* is one numbered request (an append or a snapshot chunk) and its response. Times are seconds on the
    leader's clock.
    """

    def __init__(self, now_s: float) -> None:
        self.in_flight: int | None = None
        """The exchange that is awaiting a response. New entries are held back until it arrives."""
        self.in_flight_since_s = now_s
        self.is_link_proven = False
        """Whether the follower has responded on this connection.

        A starting daemon accepts connections before its Raft node runs.
        """
        self.last_sent_s = 0.0
        """When the last message that counts as a heartbeat was sent."""
        self.last_exchange = 0
        """The newest exchange that was sent, whether or not it is in flight."""
        self.sent_commit = 0
        """The highest commit index that the follower has been allowed to adopt.

        It is the leader's commit index, capped at the last entry that the same message matched against the follower's
        log.
        """
        self.answered = 0
        """The number of the newest exchange that got a response.

        The response shows that the follower still accepted this leader after the exchange was sent.
        """
        self.matched_after = 0
        """The number of the newest exchange that had been sent when an append last succeeded.

        Later exchanges are based on the follower's log as it was after that append.
        """
        self.heard_s = now_s
        """When the follower last responded."""
        self.unlinked: list[str] = []
        """The voters to which the follower last reported having no link. Versions before 0.7.0 report none."""
        self.snapshot: OutgoingSnapshot | None = None

    def close(self) -> None:
        """Abort any snapshot transfer in progress."""
        if self.snapshot is not None:
            self.snapshot.close()
            self.snapshot = None

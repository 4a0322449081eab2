"""Tracks whether the members reject this node's connections because it was removed from the cluster."""


class RemovalRejectionTracker:
    """Records whether members accept or reject this node's handshakes. `reason` is from the latest rejection."""

    def __init__(self) -> None:
        self.reason = ""
        self._since_s: float | None = None

    def record_accepted(self) -> None:
        """Record that a member accepted this node."""
        self._since_s = None

    def refused(self, reason: str, now_s: float) -> None:
        """Record that a member rejected this node because it was removed."""
        self.reason = reason
        if self._since_s is None:
            self._since_s = now_s

    def rejected_duration_s(self, now_s: float) -> float:
        """Return for how many seconds all handshakes have been rejected because this node was removed.

        Return 0 if the latest handshake was accepted.
        """
        return 0.0 if self._since_s is None else now_s - self._since_s

"""Lifeguard's local health multiplier (§IV-A), which lengthens probe timeouts on a slow member.

A member that lacks CPU, or whose socket buffer is full, sees acks late and would suspect all other members. So each
member keeps a score, which is 0 while it is healthy. A failed probe, a missing nack, or having to refute a suspicion
raises the score; a successful probe lowers it. The probe interval and timeout are multiplied by score + 1.
"""


class Awareness:
    """The local health score, from 0 (healthy) to `multiplier_max - 1`."""

    def __init__(self, multiplier_max: int) -> None:
        self._highest = multiplier_max - 1
        self.score = 0

    def adjust(self, delta: int) -> None:
        """Add `delta` to the score. A higher score is worse."""
        self.score = max(0, min(self._highest, self.score + delta))

    def stretch(self, duration_s: float) -> float:
        """Return the duration multiplied by score + 1."""
        return duration_s * (self.score + 1)

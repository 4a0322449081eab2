"""Counts what a fault has cost, from the rows that were acknowledged and those that the database has. Pure."""

from collections.abc import Container, Iterable
from dataclasses import dataclass
from itertools import pairwise


@dataclass(frozen=True)
class Ack:
    """A row that a server has acknowledged. Times are Unix seconds by the client's clock.

    Attributes:
        node: where that server ran.
    """

    number: int
    node: str
    sent_s: float
    answered_s: float


@dataclass(frozen=True)
class Tally:
    """The cost of at most one change of the writer.

    Attributes:
        gap_s: the longest time without an acknowledgement.
        lost: the acknowledged rows that the database lacks.
        lost_s: the time from the first of these to the last.
        holes: lost rows that were acknowledged before a surviving row of the same server was sent. A copy of one
            instant has none.
        rivals: rows that the first server acknowledged although they were sent after another server had answered.
    """

    acknowledged: int
    gap_s: float
    lost: tuple[Ack, ...]
    lost_s: float
    holes: int
    rivals: int

    def list_problems(self, allowed_s: float) -> list[str]:
        """Say which promises were broken. `allowed_s`: the seconds of writes that may be lost."""
        problems = []
        if self.lost and (allowed_s == 0 or self.lost_s > allowed_s):
            problems.append(
                f"{len(self.lost)} rows of {self.lost_s:.1f} s are lost, expected at most {allowed_s:.1f} s"
            )
        if self.holes:
            problems.append(f"{self.holes} rows are lost although later ones are there")
        if self.rivals:
            problems.append(f"the old writer acknowledged {self.rivals} rows after the new one had answered")
        return problems


def count(acks: Iterable[Ack], stored: Container[int]) -> Tally:
    """`acks` must not be empty. `stored` are the numbers in the database after the last of them."""
    ordered = sorted(acks, key=lambda ack: ack.answered_s)
    first = ordered[0].node
    lost = tuple(ack for ack in ordered if ack.number not in stored)
    newest_kept_s = {
        ack.node: ack.sent_s for ack in sorted(ordered, key=lambda ack: ack.sent_s) if ack.number in stored
    }
    taken_over_s = next((ack.answered_s for ack in ordered if ack.node != first), float("inf"))
    return Tally(
        acknowledged=len(ordered),
        gap_s=max((later.answered_s - earlier.answered_s for earlier, later in pairwise(ordered)), default=0.0),
        lost=lost,
        lost_s=max(0.0, max(ack.sent_s for ack in lost) - lost[0].answered_s) if lost else 0.0,
        holes=sum(ack.answered_s < newest_kept_s.get(ack.node, 0.0) for ack in lost),
        rivals=sum(ack.node == first and ack.sent_s > taken_over_s for ack in ordered),
    )

"""The member table, member states, and precedence between conflicting claims (SWIM §4.2).

A claim about a member consists of an incarnation number and a state. The higher incarnation wins; within one
incarnation, the later state in `alive < suspect < dead < left` wins. The table keeps the highest claim, so members that
received the same claims agree, regardless of arrival order. In the paper, *confirm* overrides every incarnation. Here
members rejoin under their old names, so a death overrides claims only up to its own incarnation.

When a member is reaped (removed from the table), its last incarnation is kept as a *floor*, so that a delayed `Alive`
message cannot resurrect it.
"""

from collections.abc import Iterator
from enum import IntEnum

import msgspec

type Address = tuple[str, int]
"""IP address and port."""

MAX_FLOORS = 65_536
"""Maximum number of reaped members whose last incarnation (floor) is kept. The oldest go first, which bounds memory if
names are never reused.
"""


class MemberState(IntEnum):
    """Member states in order of precedence. Within one incarnation, a member's state only increases."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3

    @property
    def word(self) -> str:
        """The state as users read it: `alive`, `suspect`, `dead` or `left`."""
        return self.name.lower()


class Member(msgspec.Struct, frozen=True):
    """The local node's record of one cluster member."""

    name: str
    address: str
    port: int
    incarnation: int
    state: MemberState
    meta: bytes
    meta_incarnation: int
    """The incarnation that announced `address` and `meta`.

    It is lower than `incarnation` if only a suspicion or death has been received for the newer incarnation.
    """
    state_since_s: float
    """The local monotonic time of the last change of state. Not comparable between nodes."""

    @property
    def endpoint(self) -> Address:
        """Host and port."""
        return (self.address, self.port)

    @property
    def is_live(self) -> bool:
        """Whether the member is alive or suspect. Such members are counted, probed and sent gossip."""
        return self.state <= MemberState.SUSPECT


def overrides(incarnation: int, state: MemberState, member: Member) -> bool:
    """Return whether a claim with this incarnation and state overrides the record `member` (SWIM §4.2)."""
    return (incarnation, state) > (member.incarnation, member.state)


class MemberTable:
    """The table of all members by name, including the local member, and the last incarnation of each removed member."""

    def __init__(self) -> None:
        self.members: dict[str, Member] = {}
        self._floors: dict[str, int] = {}
        self._live = 0

    def get(self, name: str) -> Member | None:
        """Return the named member, or None if it is unknown."""
        return self.members.get(name)

    def put(self, member: Member) -> None:
        """Add or replace a member."""
        before = self.members.get(member.name)
        self._live += member.is_live - (before is not None and before.is_live)
        self.members[member.name] = member
        self._floors.pop(member.name, None)

    def live_count(self) -> int:
        """Return the number of alive or suspect members, which is n in the protocol's formulas."""
        return self._live

    def live(self) -> Iterator[Member]:
        """Iterate over the alive and suspect members."""
        return (member for member in self.members.values() if member.is_live)

    def raise_floor(self, name: str, incarnation: int) -> None:
        """Ignore claims about an unknown member up to this incarnation."""
        floor = max(incarnation, self._floors.pop(name, 0))
        self._floors[name] = floor
        if len(self._floors) > MAX_FLOORS:
            del self._floors[next(iter(self._floors))]

    def floor(self, name: str) -> int | None:
        """Return the incarnation up to which claims about an unknown member are ignored, or None."""
        return self._floors.get(name)

    def above_floor(self, name: str, incarnation: int) -> bool:
        """Whether a claim about an unknown member is newer than the last incarnation remembered for it (its floor)."""
        floor = self._floors.get(name)
        return floor is None or incarnation > floor

    def reap(self, *, before_s: float) -> list[Member]:
        """Remove and return the members that died or left before `before_s`, keeping their floors."""
        reaped = [m for m in self.members.values() if not m.is_live and m.state_since_s < before_s]
        for member in reaped:
            del self.members[member.name]
            self.raise_floor(member.name, member.incarnation)
        return reaped

"""Fault injection for simulated networks: packet loss, delay, duplication and link cuts.

Faults come from a seeded random generator. The in-memory network and the SWIM simulator both use this module.
"""

from collections.abc import Iterable

import msgspec

from membership.member import Address
from membership.randomness import Randomness


class LinkQuality(msgspec.Struct, frozen=True, kw_only=True):
    """Loss, duplication and delay settings that apply to every link."""

    loss: float = 0.0
    """Share of packets that never arrive."""
    duplication: float = 0.0
    """Share of packets that arrive twice."""
    delay_min_s: float = 0.001
    delay_max_s: float = 0.003
    """Delays are uniform between these limits, so packets can overtake each other."""


class Faults:
    """Decides whether each packet is lost, delayed or duplicated.

    Cuts are one-way: `cut(a, b)` drops packets from a to b.
    """

    def __init__(self, quality: LinkQuality, rng: Randomness) -> None:
        self.quality = quality
        self._rng = rng
        self._cuts: set[tuple[Address, Address]] = set()

    def fate(self, source: Address, target: Address) -> tuple[float, ...]:
        """Return the delay in seconds of each delivered copy of a packet, or an empty tuple if it is lost."""
        if (source, target) in self._cuts or self._rng.random() < self.quality.loss:
            return ()
        if self._rng.random() < self.quality.duplication:
            return (self.delay_s(), self.delay_s())
        return (self.delay_s(),)

    def delay_s(self) -> float:
        """Return a random packet delay."""
        spread_s = self.quality.delay_max_s - self.quality.delay_min_s
        return self.quality.delay_min_s + spread_s * self._rng.random()

    def is_cut(self, source: Address, target: Address) -> bool:
        """Return whether the link from `source` to `target` is cut."""
        return (source, target) in self._cuts

    def cut(self, source: Address, target: Address) -> None:
        """Drop all packets from `source` to `target`."""
        self._cuts.add((source, target))

    def partition(self, one_side: Iterable[Address], other_side: Iterable[Address]) -> None:
        """Cut the links between the two sides, in both directions."""
        others = list(other_side)
        for here in one_side:
            for there in others:
                self.cut(here, there)
                self.cut(there, here)

    def heal(self) -> None:
        """Undo all cuts."""
        self._cuts.clear()

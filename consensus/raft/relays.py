"""Routes through another voter to the nodes that this node cannot connect to. No I/O.

A node that lacks a link asks the voters that it reaches. Those that have the link offer to relay, and an offer expires
unless it is repeated. Each direction has its own route, because a firewall may block only one.

Without relays, a node that is cut off from the leader alone gets no entries. Worse, the only voter that reaches a
majority may have too short a log to be elected (Ng et al., "Omni-Paxos", EuroSys 2023, section 2).
"""

from __future__ import annotations

from collections.abc import Set

ASK_EVERY_S = 0.9
_VALID_S = 3.5
"""Longer than three periods of asking."""


class Relays:
    """The routes of one node. Times are seconds on its clock."""

    def __init__(self) -> None:
        self.by_target: dict[str, str] = {}
        self._offered_s: dict[str, float] = {}
        self._unlinked: Set[str] = frozenset()
        self._asked_s = 0.0

    def choose_wanted(self, unlinked: Set[str], now_s: float) -> list[str]:
        """Return the nodes to ask about now. A link that has only just failed is likely to reconnect."""
        if now_s < self._asked_s + ASK_EVERY_S:
            return []
        before, self._unlinked, self._asked_s = self._unlinked, unlinked, now_s
        return sorted(unlinked & before)

    def accept(self, target: str, relay: str, now_s: float) -> bool:
        """Note an offer, unless another relay is in use. Returns whether `target` had no route."""
        is_new = target not in self.by_target
        if self.by_target.setdefault(target, relay) == relay:
            self._offered_s[target] = now_s
        return is_new

    def expire(self, linked: Set[str], now_s: float) -> list[str]:
        """Forget the routes that are old, unnecessary or without a link to their relay. Returns their targets."""
        ended = [
            target
            for target, relay in self.by_target.items()
            if target in linked or relay not in linked or now_s > self._offered_s[target] + _VALID_S
        ]
        for target in ended:
            del self.by_target[target], self._offered_s[target]
        return ended

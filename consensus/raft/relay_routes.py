"""The routing table for relaying Raft messages through another voter during a partial partition. No I/O.

A node that cannot connect to a target asks the voters that it can reach. Voters with a link to the target offer to
relay, and an offer expires unless it is renewed. Each direction has its own route, because a firewall may block only
one.

Without relays, a node that is cut off only from the leader gets no entries. Worse, the only voter that reaches a
majority may have too short a log to be elected (Ng et al., "Omni-Paxos", EuroSys 2023, section 2).
"""

from collections.abc import Set

RELAY_REQUEST_INTERVAL_S = 0.9
_OFFER_TTL_S = 3.5
"""Lifetime of a relay offer: longer than three request intervals."""


class RelayRoutes:
    """One node's relay routes. Times are seconds on its clock."""

    def __init__(self) -> None:
        self.by_target: dict[str, str] = {}
        self.last_leader: str | None = None
        """The last leader that this node followed. Other relays are preferred, so that routes outlast its failure."""
        self._offered_s: dict[str, float] = {}
        self._unlinked: Set[str] = frozenset()
        self._asked_s = 0.0

    def choose_targets_needing_relay(self, unlinked: Set[str], now_s: float) -> list[str]:
        """Return the targets for which to request a relay now.

        A target must have been unlinked in two consecutive rounds, because a link that just failed is likely to
        reconnect.
        """
        if now_s < self._asked_s + RELAY_REQUEST_INTERVAL_S:
            return []
        before, self._unlinked, self._asked_s = self._unlinked, unlinked, now_s
        return sorted(unlinked & before)

    def accept_offer(self, target: str, relay: str, now_s: float) -> bool:
        """Record a relay offer, unless another relay is in use. Return whether the route to `target` is new."""
        current = self.by_target.get(target)
        is_new = current is None or current == self.last_leader != relay
        if is_new or current == relay:
            self.by_target[target] = relay
            self._offered_s[target] = now_s
        return is_new

    def expire(self, linked: Set[str], now_s: float) -> list[str]:
        """Remove routes that have expired, are no longer needed or have an unlinked relay. Return their targets."""
        ended = [
            target
            for target, relay in self.by_target.items()
            if target in linked or relay not in linked or now_s > self._offered_s[target] + _OFFER_TTL_S
        ]
        for target in ended:
            del self.by_target[target], self._offered_s[target]
        return ended

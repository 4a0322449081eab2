"""Suspicion with a dynamic timeout (Lifeguard §IV-B, based on SWIM §4.2).

A suspect has until the timeout to refute. A single accuser may itself be at fault, so the timeout begins at its
maximum. Each independent accuser makes it likelier that the suspect has failed, and shortens the timeout. After k more
accusers it is at its minimum:

    timeout = max - (max - min) · log(confirmations + 1) / log(k + 1)
"""

import math

from membership.config import SwimConfig


def shortest_suspicion_s(config: SwimConfig, live_members: int) -> float:
    """Return the minimum suspicion timeout in seconds: mult · max(1, log10 n) · probe interval.

    Gossip needs O(log n) rounds to reach the suspect and return its refutation.
    """
    scale = max(1.0, math.log10(max(1, live_members)))
    return config.suspicion_mult * scale * config.probe_interval_s


def confirmations_wanted(config: SwimConfig, live_members: int) -> int:
    """Return k, the number of accusers besides the first that reduce the timeout to its minimum.

    This is `suspicion_confirmations`, or by default suspicion_mult - 2 as in memberlist. It is 0 if the cluster is too
    small to supply that many confirmations. The suspect and the first accuser cannot confirm.
    """
    wanted = config.suspicion_confirmations
    if wanted is None:
        wanted = int(config.suspicion_mult) - 2
    return wanted if 1 <= wanted <= live_members - 2 else 0


class Suspicion:
    """An active suspicion of one incarnation of a member, with its accusers and deadline."""

    def __init__(
        self, config: SwimConfig, *, incarnation: int, accuser: str, live_members: int, started_s: float
    ) -> None:
        self.incarnation = incarnation
        self.generation = 0
        self._accusers = {accuser}
        self._wanted = confirmations_wanted(config, live_members)
        self._started_s = started_s
        self._min_s = shortest_suspicion_s(config, live_members)
        self._max_s = self._min_s * config.suspicion_max_mult

    def confirm(self, accuser: str) -> bool:
        """Record an accuser, and return whether it is new and shortens the timeout."""
        if accuser in self._accusers or len(self._accusers) > self._wanted:
            return False
        self._accusers.add(accuser)
        self.generation += 1
        return True

    @property
    def deadline_s(self) -> float:
        """The time at which the suspect is declared dead unless it has refuted."""
        return self._started_s + self._timeout_s()

    def _timeout_s(self) -> float:
        if self._wanted == 0:
            return self._min_s
        share = math.log(len(self._accusers)) / math.log(self._wanted + 1)
        return max(self._min_s, self._max_s - (self._max_s - self._min_s) * share)

"""Schedules gossip rounds, which send updates independently of probes, and picks their recipients.

Memberlist gossips at a fixed interval. Here, the first update after an idle period is sent immediately. Later updates
wait for the rest of the gossip interval, except for a short burst. Each update is sent as often as in memberlist, but
crosses the cluster in a few round trips instead of a few intervals, and an idle member does not wake up.

If only vitals (members' application metrics) are queued, they wait for a short random delay so that several are sent
together. Vitals rounds are rate-limited, because in a large cluster some member always has new vitals. Beyond that
limit, vitals travel mostly on probes and acks.
"""

import math

from membership.config import SwimConfig
from membership.dissemination import BroadcastQueue
from membership.effects import Effect, StartTimer
from membership.member import MemberState, MemberTable
from membership.packing import PacketWriter
from membership.randomness import Randomness
from membership.rotation import Rotation
from membership.timers import GossipTick, VitalsTick

VITALS_PACE = 2
"""Maximum batching delay for vitals, in gossip intervals."""

VITALS_BURST = 8
"""Burst size of the vitals rate limit: the number of consecutive rounds allowed at `VITALS_PACE`."""

VITALS_SUSTAINED_PACE = 25
"""Refill period of the vitals rate limit: gossip intervals per additional round."""

BURST_PACE = 1 / 8
"""The pause between the rounds of a burst, as a fraction of the gossip interval."""


class Gossip:
    """Schedules and runs gossip rounds, at intervals of `gossip_interval_s`."""

    def __init__(
        self,
        config: SwimConfig,
        own_name: str,
        table: MemberTable,
        writer: PacketWriter,
        urgent: tuple[BroadcastQueue, ...],
        vitals: BroadcastQueue,
        effects: list[Effect],
        rng: Randomness,
    ) -> None:
        self._config = config
        self._own_name = own_name
        self._table = table
        self._writer = writer
        self._urgent = urgent
        self._vitals = vitals
        self._effects = effects
        self._rng = rng
        self.order = Rotation(rng)
        self._paced = False
        self._burst_left = float(config.gossip_burst)
        self._burst_counted_s = 0.0
        self._vitals_paced = False
        self._vitals_budget_full_s = -math.inf
        """The time at which the vitals rate limit will be fully refilled."""
        self._puts_seen = 0
        self._vitals_puts_seen = 0

    def wake(self) -> None:
        """Schedule a gossip round if new messages were queued."""
        puts = sum(queue.puts for queue in self._urgent)
        if puts != self._puts_seen:
            self._puts_seen = puts
            if not self._paced:
                self._paced = True
                self._effects.append(StartTimer(GossipTick(), 0.0))
        if self._vitals.puts != self._vitals_puts_seen:
            self._vitals_puts_seen = self._vitals.puts
            if not self._vitals_paced:
                self._vitals_paced = True
                delay_s = VITALS_PACE * self._config.gossip_interval_s * self._rng.random()
                self._effects.append(StartTimer(VitalsTick(), delay_s))

    def tick(self, now_s: float) -> None:
        """Run a gossip round, and schedule the next one while updates remain.

        If there is no recipient, rounds stop until new messages are queued.
        """
        has_news = any(self._urgent)
        has_sent = (has_news or bool(self._vitals)) and self._run_round(now_s)
        self._paced = has_news and has_sent
        if self._paced:
            self._effects.append(StartTimer(GossipTick(), self._next_round_delay_s(now_s)))

    def _next_round_delay_s(self, now_s: float) -> float:
        """Return the delay until the next round: short if updates remain and the burst allowance permits."""
        interval_s = self._config.gossip_interval_s
        earned = (now_s - self._burst_counted_s) / interval_s
        self._burst_left = min(float(self._config.gossip_burst), self._burst_left + earned)
        self._burst_counted_s = now_s
        if self._burst_left < 1 or not any(self._urgent):
            return interval_s
        self._burst_left -= 1
        return interval_s * BURST_PACE

    def vitals_tick(self, now_s: float) -> None:
        """Gossip the vitals that did not fit in other packets, or reschedule if the rate limit is reached."""
        interval_s = self._config.gossip_interval_s
        cost_s = VITALS_SUSTAINED_PACE * interval_s
        allowed_s = self._vitals_budget_full_s - (VITALS_BURST - 1) * cost_s
        if self._vitals and now_s < allowed_s:
            self._effects.append(StartTimer(VitalsTick(), max(allowed_s - now_s, interval_s)))
            return
        self._vitals_paced = bool(self._vitals) and self._run_round(now_s)
        if self._vitals_paced:
            self._vitals_budget_full_s = max(now_s, self._vitals_budget_full_s) + cost_s
            self._effects.append(StartTimer(VitalsTick(), VITALS_PACE * interval_s))

    def _run_round(self, now_s: float) -> bool:
        """Gossip to a few members, including recently dead ones that may be alive. Return False if there are none."""
        dead_since_s = now_s - self._config.gossip_to_dead_s
        chosen: set[str] = set()

        def wanted(name: str) -> bool:
            if name in chosen or name == self._own_name:
                return False
            member = self._table.members[name]
            return member.is_live or (member.state is MemberState.DEAD and member.state_since_s > dead_since_s)

        for _ in range(self._config.gossip_nodes):
            name = self.order.next(wanted)
            if name is None:
                break
            chosen.add(name)
            self._writer.send(self._table.members[name].endpoint, name)
        return bool(chosen)

"""The SWIM failure detector (SWIM §3 and §4.3, Lifeguard §IV-A).

In every protocol period, this member pings one other member, the target. If the ack is late, it asks k other members
(helpers) to ping the target, and also pings the target over a stream. Each helper responds with an ack or a nack. If no
ack arrives, the target becomes suspect at the end of the period, or earlier if all helpers send nacks. If the helpers
do not respond at all, the fault is probably local.
"""

from collections.abc import Callable

import msgspec

from membership.awareness import Awareness
from membership.config import SwimConfig
from membership.coordinates import Coordinates
from membership.counters import Counters
from membership.effects import Effect, Exchange, ProbeExchange, StartTimer
from membership.member import Address, Member, MemberState, MemberTable
from membership.messages import Ack, Nack, Ping, PingRequest, StreamPing, Suspect
from membership.packing import PacketWriter
from membership.randomness import Randomness
from membership.rotation import Rotation
from membership.rtt import RoundTrips
from membership.timers import DirectProbeTimeout, ProbePeriod, ProbeVerdict, RelayExpiry, RelayNack

PING_EXCHANGE = "ping"


class _Probe(msgspec.Struct):
    """The probe of the current period."""

    sequence: int
    target: Member
    sent_s: float
    verdict_s: float
    """The earliest time at which the target may become suspect."""
    acked: bool = False
    nacks_expected: int = 0
    nacked_by: set[str] = msgspec.field(default_factory=set)


class _RelayedPing(msgspec.Struct):
    """A ping that this member sent on behalf of another member (an indirect probe)."""

    requester: str
    address: Address
    sequence: int


class FailureDetector:
    """Probes other members and relays their indirect probes. Calls `suspect` for each failed probe."""

    def __init__(
        self,
        config: SwimConfig,
        own_name: str,
        table: MemberTable,
        writer: PacketWriter,
        awareness: Awareness,
        round_trips: RoundTrips,
        coordinates: Coordinates,
        counters: Counters,
        effects: list[Effect],
        rng: Randomness,
        suspect: Callable[[Suspect, float], None],
    ) -> None:
        self._config = config
        self._own_name = own_name
        self._table = table
        self._writer = writer
        self._awareness = awareness
        self._round_trips = round_trips
        self._coordinates = coordinates
        self._counters = counters
        self._effects = effects
        self._rng = rng
        self._suspect = suspect
        self.order = Rotation(rng)
        # Random, so that an ack from before a restart does not match a later probe.
        self._sequence = rng.randrange(2**32)
        self._probe: _Probe | None = None
        self._relays: dict[int, _RelayedPing] = {}

    def next_period(self, now_s: float) -> None:
        """Finish the current probe, suspecting its target if there was no ack, and start the next period."""
        self._finish_probe(now_s)
        self._start_timer(ProbePeriod(), self._awareness.stretch(self._config.probe_interval_s))
        name = self.order.next(self._is_probe_candidate)
        if name is None:
            return
        target = self._table.members[name]
        timeout_s = self._awareness.stretch(self._config.probe_timeout_s)
        self._probe = _Probe(self._next_sequence(), target, now_s, now_s + timeout_s)
        self._counters.probes += 1
        self._writer.send(target.endpoint, name, Ping(self._probe.sequence, name))
        self._start_timer(DirectProbeTimeout(self._probe.sequence), self._direct_ack_timeout_s(timeout_s))

    def _direct_ack_timeout_s(self, timeout_s: float) -> float:
        """Return how long to wait for a direct ack before asking helpers."""
        usual_s = self._round_trips.usual_s
        if usual_s is None:
            return timeout_s
        return min(timeout_s, max(self._config.early_probe_share * timeout_s, self._awareness.stretch(usual_s)))

    def direct_overdue(self, timer: DirectProbeTimeout, now_s: float) -> None:
        """Handle a late ack: ask k helpers to ping the target (SWIM §3.1), and ping it over a stream.

        The stream ping follows memberlist.
        """
        probe = self._find_unacked_probe(timer.sequence)
        if probe is None:
            return
        if now_s < probe.verdict_s:
            self._start_timer(ProbeVerdict(probe.sequence), probe.verdict_s - now_s)
        target = probe.target
        request = PingRequest(probe.sequence, target.name, target.address, target.port)
        helpers = [
            member
            for member in self._table.live()
            if member.state is MemberState.ALIVE and member.name not in (self._own_name, target.name)
        ]
        for helper in self._rng.sample(helpers, min(self._config.indirect_probes, len(helpers))):
            probe.nacks_expected += 1
            self._writer.send(helper.endpoint, helper.name, request)
        if self._config.fallback_probe:
            rest_s = self._config.probe_interval_s - self._config.probe_timeout_s
            self._effects.append(
                Exchange(
                    ProbeExchange(probe.sequence),
                    target.name,
                    PING_EXCHANGE,
                    StreamPing(target.name, target.address, target.port),
                    self._awareness.stretch(rest_s),
                )
            )

    def pinged(self, ping: Ping, source: Address, sender: str) -> None:
        """Respond to a ping with an ack, if this member is its target."""
        if ping.target == self._own_name:
            self._writer.send(source, sender, Ack(ping.sequence, self._coordinates.own_packed))

    def asked_to_ping(self, request: PingRequest, source: Address, sender: str) -> None:
        """Handle a `PingRequest` by pinging its target on the requester's behalf."""
        sequence = self._next_sequence()
        self._relays[sequence] = _RelayedPing(sender, source, request.sequence)
        self._writer.send((request.host, request.port), request.target, Ping(sequence, request.target))
        self._start_timer(RelayNack(sequence), self._config.probe_timeout_s * self._config.nack_fraction)
        self._start_timer(RelayExpiry(sequence), self._config.probe_interval_s * self._config.awareness_max)

    def relay_overdue(self, timer: RelayNack) -> None:
        """Send a nack to the requester, because the target has not responded in time."""
        relay = self._relays.get(timer.sequence)
        if relay is not None:
            self._writer.send(relay.address, relay.requester, Nack(relay.sequence))

    def relay_expired(self, timer: RelayExpiry) -> None:
        """Forget a ping whose requester has stopped waiting."""
        self._relays.pop(timer.sequence, None)

    def acked(self, ack: Ack, sender: str, now_s: float) -> None:
        """Handle the ack of a probe, or forward it to the member that requested the ping."""
        relay = self._relays.pop(ack.sequence, None)
        if relay is not None:
            self._writer.send(relay.address, relay.requester, Ack(relay.sequence))
            return
        probe = self._find_unacked_probe(ack.sequence)
        if probe is not None:
            probe.acked = True
            self._awareness.adjust(-1)
            if sender == probe.target.name:
                self._round_trips.add(sender, now_s - probe.sent_s)
                self._coordinates.measured(sender, ack.coordinate, now_s - probe.sent_s)

    def nacked(self, nack: Nack, sender: str, now_s: float) -> None:
        """Record that a helper got no response from the target."""
        probe = self._find_unacked_probe(nack.sequence)
        if probe is not None:
            probe.nacked_by.add(sender)
            self._finish_probe_if_all_nacked(probe, now_s)

    def verdict_due(self, timer: ProbeVerdict, now_s: float) -> None:
        """End the probe early if its timeout is over and all helpers have sent nacks."""
        probe = self._find_unacked_probe(timer.sequence)
        if probe is not None:
            self._finish_probe_if_all_nacked(probe, now_s)

    def _finish_probe_if_all_nacked(self, probe: _Probe, now_s: float) -> None:
        """Suspect the target before the period ends if all helpers sent nacks, as no new evidence can arrive."""
        unanimous = 0 < probe.nacks_expected <= len(probe.nacked_by)
        if unanimous and now_s >= probe.verdict_s and self._config.early_probe_share < 1:
            self._finish_probe(now_s)

    def stream_acked(self, token: ProbeExchange) -> None:
        """Record that the target responded over the stream.

        UDP may be broken, so the local health score does not improve.
        """
        probe = self._find_unacked_probe(token.sequence)
        if probe is not None:
            probe.acked = True
            self._counters.fallback_acks += 1

    def _finish_probe(self, now_s: float) -> None:
        probe, self._probe = self._probe, None
        if probe is None or probe.acked:
            return
        self._counters.failed_probes += 1
        if probe.nacks_expected:
            self._awareness.adjust(max(0, probe.nacks_expected - len(probe.nacked_by)))
        else:
            self._awareness.adjust(+1)
        self._suspect(Suspect(probe.target.name, probe.target.incarnation, self._own_name), now_s)

    def _is_probe_candidate(self, name: str) -> bool:
        return name != self._own_name and self._table.members[name].is_live

    def _find_unacked_probe(self, sequence: int) -> _Probe | None:
        probe = self._probe
        return probe if probe is not None and probe.sequence == sequence and not probe.acked else None

    def _next_sequence(self) -> int:
        self._sequence = (self._sequence + 1) % 2**32
        return self._sequence

    def _start_timer(
        self, timer: ProbePeriod | DirectProbeTimeout | ProbeVerdict | RelayNack | RelayExpiry, delay_s: float
    ) -> None:
        self._effects.append(StartTimer(timer, delay_s))

"""Metrics of the local gossip member, as exposed to the application."""

import msgspec

from membership.member import MemberState
from membership.rtt import BUCKETS_S
from membership.swim import Swim


class Traffic(msgspec.Struct):
    """The driver's counters of network traffic, since the start of the process."""

    packets_received: int = 0
    packets_rejected: int = 0
    packets_dropped: int = 0
    bytes_received: int = 0


class Health(msgspec.Struct, frozen=True, kw_only=True):
    """One member's metrics at one moment. Counters begin at the start of the process."""

    members_alive: int
    members_suspect: int
    members_dead: int
    members_left: int
    awareness_score: int
    """The local health score, where 0 is healthy and higher is worse. See `membership.awareness`."""
    probes: int
    failed_probes: int
    fallback_acks: int
    """Probes acknowledged only over the stream, which means that UDP to a member is broken."""
    suspicions: int
    """Suspicions of other members."""
    suspicions_refuted: int
    """How many of `suspicions` were refuted by the suspect."""
    refutations: int
    """How often this member refuted a claim about itself."""
    conflicts: int
    news_queued: int
    events_queued: int
    vitals_queued: int
    packets_sent: int
    packets_received: int
    packets_rejected: int
    """Packets that could not be decrypted or decoded."""
    packets_dropped: int
    """Packets that were not sent, because the queue was full or the network refused them."""
    bytes_sent: int
    """Encrypted bytes without UDP and IP headers. The same holds for `bytes_received`."""
    bytes_received: int
    rtt_bounds_s: tuple[float, ...]
    """Upper bounds of the histogram of round trips to probed members."""
    rtt_counts: tuple[int, ...]
    """Round-trip count per histogram bucket. The last entry counts round trips above the highest bound."""
    rtt_sum_s: float


def snapshot(swim: Swim, traffic: Traffic) -> Health:
    """Return a snapshot of the current metrics."""
    states = [member.state for member in swim.table.members.values()]
    counters = swim.counters
    return Health(
        members_alive=states.count(MemberState.ALIVE),
        members_suspect=states.count(MemberState.SUSPECT),
        members_dead=states.count(MemberState.DEAD),
        members_left=states.count(MemberState.LEFT),
        awareness_score=swim.awareness.score,
        probes=counters.probes,
        failed_probes=counters.failed_probes,
        fallback_acks=counters.fallback_acks,
        suspicions=counters.suspicions,
        suspicions_refuted=counters.suspicions_refuted,
        refutations=counters.refutations,
        conflicts=counters.conflicts,
        news_queued=len(swim.news),
        events_queued=len(swim.event_news),
        vitals_queued=len(swim.vitals_news),
        packets_sent=counters.packets_sent,
        packets_received=traffic.packets_received,
        packets_rejected=traffic.packets_rejected,
        packets_dropped=traffic.packets_dropped,
        bytes_sent=counters.bytes_sent,
        bytes_received=traffic.bytes_received,
        rtt_bounds_s=BUCKETS_S,
        rtt_counts=tuple(swim.round_trips.buckets),
        rtt_sum_s=swim.round_trips.sum_s,
    )

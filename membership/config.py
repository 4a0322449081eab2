"""SWIM protocol settings, the reasons for their defaults, and the `lan`, `wan` and `local` presets.

The defaults are those of memberlist (`config.go`, `DefaultLANConfig`, `DefaultWANConfig`), so that measurements can be
compared. Reconnecting and reaping, which memberlist leaves to Serf, follow Serf's defaults.
"""

import msgspec

from membership.codec import MIN_PACKET_BYTES
from membership.errors import ConfigError


class SwimConfig(msgspec.Struct, frozen=True, kw_only=True):
    """SWIM protocol settings. The defaults are the `lan` preset."""

    probe_interval_s: float = 1.0
    """The protocol period (SWIM §3.1), in which each member probes one other member.

    A failure is first detected after e/(e-1) = 1.6 periods on average, at any cluster size. So this setting determines
    both detection time and load.
    """

    probe_timeout_s: float = 0.5
    """How long to wait for a direct ack before asking other members (helpers) to probe indirectly.

    Should be about the p99 round-trip time, and short enough to leave the rest of the period for indirect probes.
    """

    early_probe_share: float = 0.2
    """The earliest start of indirect probes, as a fraction of `probe_timeout_s`.

    From then on, helpers are asked as soon as the direct ack is late compared with the usual round-trip time. If all
    helpers have sent nacks by `probe_timeout_s`, the target becomes suspect at that time. This costs nothing if acks
    take milliseconds, and detects failures half a period earlier. 1 disables both optimisations: helpers are asked
    after `probe_timeout_s`, and the probe fails at the end of the period, as in the papers.
    """

    indirect_probes: int = 3
    """Number of helpers per indirect probe (k in SWIM §3.1). At 1 % loss, three make false suspicion rare."""

    fallback_probe: bool = True
    """Whether to also probe over a stream after a direct probe times out.

    This prevents suspicion when the network loses only UDP, for example because of a firewall.
    """

    nack_fraction: float = 0.8
    """The fraction of its probe timeout after which a helper sends a nack (Lifeguard §IV-A).

    The nack must arrive before the requester's period ends.
    """

    suspicion_mult: float = 4
    """Multiplier for the minimum suspicion timeout: mult · max(1, log10 n) · probe interval.

    That is enough for the suspicion to reach the suspect and for its refutation to return (alpha in Lifeguard §V).
    """

    suspicion_max_mult: float = 6
    """The maximum suspicion timeout, as a multiple of the minimum (beta in Lifeguard §V).

    The maximum applies while there is only one accuser. 1 disables the dynamic timeout.
    """

    suspicion_confirmations: int | None = None
    """How many accusers besides the first reduce the suspicion timeout to its minimum.

    None means `suspicion_mult` - 2, as in memberlist. Set a number to keep requiring several accusers when you lower
    `suspicion_mult`.
    """

    buddy: bool = True
    """Whether the next packet to a suspect notifies it of the suspicion (Lifeguard §IV-C)."""

    awareness_max: int = 8
    """The maximum of the local health multiplier (Lifeguard §IV-A). 1 turns it off."""

    gossip_interval_s: float = 0.2
    """The interval between gossip rounds, which spread updates in a fraction of a protocol period."""

    gossip_burst: int = 4
    """Number of gossip rounds that may run at an eighth of the interval while updates are queued.

    This is a token bucket that gains one round per interval. Bursts spread many simultaneous joins faster, with the
    same number of transmissions.
    """

    gossip_nodes: int = 3
    """How many random members each round of gossip sends to."""

    gossip_to_dead_s: float = 30.0
    """How long dead members still receive gossip, so that one wrongly declared dead can refute it."""

    retransmit_mult: int = 4
    """Each update is sent mult · ceil(log10(n+1)) times (SWIM §4.1: lambda · log n)."""

    push_pull_interval_s: float = 30.0
    """The interval between push-pulls (full state exchanges) with a random member.

    They repair what gossip missed. The interval grows with log2(n/32).
    """

    reconnect_interval_s: float = 30.0
    """The interval at which the cluster attempts a push-pull with each dead member.

    This heals partitions that last longer than `gossip_to_dead_s`.
    """

    exchange_timeout_s: float = 10.0
    """The timeout of one push-pull."""

    reap_after_s: float = 24 * 3600.0
    """How long members that died or left are kept (Serf: 24 h). Then only their last incarnation is kept."""

    packet_bytes: int = 1400
    """The largest encrypted datagram: below the MTU of Ethernet, with room for tunnels."""

    def validate(self) -> None:
        """Raise `ConfigError`, listing all settings that are invalid or contradict each other."""
        problems = [
            f"{field} must be above 0, not {value}"
            for field, value in (
                ("probe_interval_s", self.probe_interval_s),
                ("probe_timeout_s", self.probe_timeout_s),
                ("gossip_interval_s", self.gossip_interval_s),
                ("push_pull_interval_s", self.push_pull_interval_s),
                ("reconnect_interval_s", self.reconnect_interval_s),
                ("exchange_timeout_s", self.exchange_timeout_s),
                ("reap_after_s", self.reap_after_s),
            )
            if not value > 0
        ]
        checks = (
            (
                self.probe_timeout_s >= self.probe_interval_s,
                "probe_timeout_s must be below probe_interval_s: the rest of the period is for indirect probes",
            ),
            (
                not 0 < self.early_probe_share <= 1,
                "early_probe_share must lie above 0 and be at most 1 (1 turns it off)",
            ),
            (self.indirect_probes < 0, "indirect_probes must not be negative"),
            (not 0 < self.nack_fraction < 1, "nack_fraction must lie between 0 and 1: a nack at the end is late"),
            (self.suspicion_mult < 1, "suspicion_mult below 1 leaves a suspect no period to refute in"),
            (self.suspicion_max_mult < 1, "suspicion_max_mult below 1 puts the longest below the shortest"),
            (
                self.suspicion_confirmations is not None and self.suspicion_confirmations < 0,
                "suspicion_confirmations must not be negative (0 turns the dynamic timeout off)",
            ),
            (self.awareness_max < 1, "awareness_max must be at least 1 (1 turns the multiplier off)"),
            (self.gossip_nodes < 1, "gossip_nodes must be at least 1, or updates never leave this member"),
            (self.gossip_burst < 0, "gossip_burst must not be negative (0 turns it off)"),
            (self.gossip_to_dead_s < 0, "gossip_to_dead_s must not be negative"),
            (self.retransmit_mult < 1, "retransmit_mult must be at least 1, or updates are never sent"),
            (
                self.reap_after_s <= self.gossip_to_dead_s,
                "reap_after_s must be above gossip_to_dead_s: the reaped get no gossip",
            ),
            (
                not MIN_PACKET_BYTES <= self.packet_bytes <= 65_507,
                f"packet_bytes must lie between {MIN_PACKET_BYTES} (the largest message) and 65507 (UDP)",
            ),
        )
        problems += [reason for wrong, reason in checks if wrong]
        if problems:
            raise ConfigError("; ".join(problems))


def lan() -> SwimConfig:
    """Return the preset for a single data centre, equal to memberlist's `DefaultLANConfig`.

    `suspicion_mult` 1.5 with `suspicion_max_mult` 16 and two confirmations would halve the time until all members know
    of a death (p50 of 4.1 s instead of 9.1 s, with 100 members and 1 % loss), for 1.4 % more bytes and without a false
    death. It is not the default because it does worse if many members are slow: with 16 and 32 of 128 members blocked,
    there are five times as many false deaths (`scripts/sim detection --config fast`, `scripts/sim lifeguard-presets`).
    """
    return SwimConfig()


def wan() -> SwimConfig:
    """Return the preset for multiple sites with round trips up to seconds (memberlist's `DefaultWANConfig`)."""
    return SwimConfig(
        probe_interval_s=5.0,
        probe_timeout_s=3.0,
        suspicion_mult=6,
        gossip_interval_s=0.5,
        gossip_nodes=4,
        gossip_to_dead_s=60.0,
        push_pull_interval_s=60.0,
        exchange_timeout_s=30.0,
    )


def local() -> SwimConfig:
    """Return the preset for one machine, one quiet switch, or tests.

    It detects failures in a third of the time of `lan`, at four times the load.
    """
    return SwimConfig(
        probe_interval_s=0.4,
        probe_timeout_s=0.2,
        suspicion_mult=3,
        gossip_interval_s=0.1,
        gossip_to_dead_s=15.0,
        push_pull_interval_s=10.0,
        reconnect_interval_s=5.0,
        exchange_timeout_s=5.0,
    )


PRESETS = {"lan": lan, "wan": wan, "local": local}

"""Timers of the SWIM state machine. The driver delivers each one back as an input when it expires.

Timers are never cancelled. Each identifies what it was set for, and is ignored if it has become obsolete.
"""

from msgspec import Struct


class ProbePeriod(Struct, frozen=True):
    """A protocol period ends and the next one begins."""


class DirectProbeTimeout(Struct, frozen=True):
    """The direct ack of this probe is late: ask other members (helpers) to probe indirectly."""

    sequence: int


class RelayNack(Struct, frozen=True):
    """The target of a `PingRequest` has not responded yet: send a nack to the requester."""

    sequence: int


class RelayExpiry(Struct, frozen=True):
    """The requester of a PingRequest has stopped waiting."""

    sequence: int


class SuspicionTimeout(Struct, frozen=True):
    """A suspect has not refuted in time. `generation` counts the confirmations that moved the deadline."""

    name: str
    incarnation: int
    generation: int


class ProbeVerdict(Struct, frozen=True):
    """The timeout of this probe is over: suspect its target if all helpers have sent nacks."""

    sequence: int


class GossipTick(Struct, frozen=True):
    """Gossip queued membership updates to a few members."""


class VitalsTick(Struct, frozen=True):
    """Gossip queued vitals (members' metrics) to a few members."""


class PushPullTick(Struct, frozen=True):
    """Exchange state with one member."""


class SettleTick(Struct, frozen=True):
    """Exchange state once more, soon after joining."""


class ReconnectTick(Struct, frozen=True):
    """Try to reach a dead member."""


class ContactRetry(Struct, frozen=True):
    """Retry the state exchange with a dead member that the application has had contact with."""

    name: str


class ReapTick(Struct, frozen=True):
    """Remove members that died or left long ago."""


type Timer = (
    ProbePeriod
    | DirectProbeTimeout
    | RelayNack
    | RelayExpiry
    | SuspicionTimeout
    | ProbeVerdict
    | GossipTick
    | VitalsTick
    | PushPullTick
    | SettleTick
    | ReconnectTick
    | ContactRetry
    | ReapTick
)

"""Inputs to the SWIM state machine, `Swim.handle`: packets, timers and application calls."""

from collections.abc import Sequence

from msgspec import Struct

from membership.effects import ExchangeToken
from membership.member import Address
from membership.messages import ExchangeBody, Packet
from membership.timers import Timer


class Peer(Struct, frozen=True):
    """A member through which to join."""

    name: str
    address: Address


class Start(Struct, frozen=True):
    """Start probing and gossiping. Must be the first input, and be sent only once."""


class PacketReceived(Struct, frozen=True):
    """A packet arrived from this address, and a key of the keyring decrypted it."""

    source: Address
    packet: Packet


class TimerFired(Struct, frozen=True):
    """A timer requested by a `StartTimer` effect has expired."""

    timer: Timer


class Join(Struct, frozen=True):
    """Join by exchanging state with these peers. Each produces a `JoinOutcome` effect."""

    peers: Sequence[Peer]


class Contact(Struct, frozen=True):
    """The application has had contact with the named member, which suggests that it is alive."""

    name: str


class Leave(Struct, frozen=True):
    """Announce that this member is leaving. A `LeaveSpread` effect follows once that has been gossiped."""


class SetMeta(Struct, frozen=True):
    """Announce new member metadata under a new incarnation number."""

    meta: bytes


class SetVitals(Struct, frozen=True):
    """Announce new vitals (application metrics, such as load)."""

    data: bytes


class SendEvent(Struct, frozen=True):
    """Send a user event to all members."""

    name: str
    payload: bytes


class ExchangeReceived(Struct, frozen=True):
    """A peer sent a request over a stream. The response is an `AnswerExchange` effect with the same number."""

    number: int
    peer: str
    body: ExchangeBody


class ExchangeAnswered(Struct, frozen=True):
    """The response to a request made by an `Exchange` effect has arrived."""

    token: ExchangeToken
    body: ExchangeBody


class ExchangeFailed(Struct, frozen=True):
    """An Exchange effect failed."""

    token: ExchangeToken
    reason: str


SayEvent = SendEvent
"""Backward-compatible alias from version 0.2.0."""

type Input = (
    Start
    | PacketReceived
    | TimerFired
    | Join
    | Contact
    | Leave
    | SetMeta
    | SetVitals
    | SendEvent
    | ExchangeReceived
    | ExchangeAnswered
    | ExchangeFailed
)

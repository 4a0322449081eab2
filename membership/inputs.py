"""The inputs of `Swim.handle`: packets, timers, and calls of the application."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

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
    """Begin to probe and gossip. The first input, and only once."""


class PacketReceived(Struct, frozen=True):
    """A packet arrived from this address, and a key of the keyring decrypted it."""

    source: Address
    packet: Packet


class TimerFired(Struct, frozen=True):
    """The delay of a StartTimer is over."""

    timer: Timer


class Join(Struct, frozen=True):
    """Exchange state with each of these peers. A JoinOutcome follows for each."""

    peers: Sequence[Peer]


class Contact(Struct, frozen=True):
    """The application has had contact with this member."""

    name: str


class Leave(Struct, frozen=True):
    """Announce that this member leaves. A LeaveSpread follows."""


class SetMeta(Struct, frozen=True):
    """Announce new meta under a new incarnation."""

    meta: bytes


class SetVitals(Struct, frozen=True):
    """Announce new vitals."""

    data: bytes


class SendEvent(Struct, frozen=True):
    """Send a user event to all members."""

    name: str
    payload: bytes


class ExchangeReceived(Struct, frozen=True):
    """Another member sent a request over a stream. An AnswerExchange with the same number follows."""

    number: int
    peer: str
    body: ExchangeBody


class ExchangeAnswered(Struct, frozen=True):
    """The answer to an Exchange effect."""

    token: ExchangeToken
    body: ExchangeBody


class ExchangeFailed(Struct, frozen=True):
    """An Exchange effect failed."""

    token: ExchangeToken
    reason: str


SayEvent = SendEvent
"""The name in version 0.2.0."""

Input: TypeAlias = (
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

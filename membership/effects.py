"""Effects returned by the SWIM state machine, `Swim.handle`. The driver or a simulator performs them."""

from msgspec import Struct

from membership.member import Address, Member, MemberState
from membership.messages import ExchangeBody, UserEvent, Vitals
from membership.timers import Timer


class Send(Struct, frozen=True):
    """Encrypt this packet and send it. It may get lost."""

    target: Address
    packet: bytes


class StartTimer(Struct, frozen=True):
    """Start a timer, and deliver it as a `TimerFired` input after the delay."""

    timer: Timer
    delay_s: float


class JoinExchange(Struct, frozen=True):
    """Token that identifies the push-pull (full state exchange) by which this member joins through `peer`."""

    peer: str


class SyncExchange(Struct, frozen=True):
    """Token that identifies a push-pull other than a join."""

    peer: str


class ProbeExchange(Struct, frozen=True):
    """Token that identifies a probe sent over a stream instead of UDP."""

    sequence: int


type ExchangeToken = JoinExchange | SyncExchange | ProbeExchange


class Exchange(Struct, frozen=True):
    """Send a request to the member `name` over a stream, and deliver the response with `token`."""

    token: ExchangeToken
    name: str
    kind: str
    body: ExchangeBody
    timeout_s: float


class AnswerExchange(Struct, frozen=True):
    """Send the response to the `ExchangeReceived` input that has the same number."""

    number: int
    body: ExchangeBody


class JoinOutcome(Struct, frozen=True):
    """The result of a join through `peer`. `error` is None, or the reason for the failure."""

    peer: str
    error: str | None


class LeaveSpread(Struct, frozen=True):
    """This member's leave announcement has been gossiped often enough."""


class ReserveIncarnations(Struct, frozen=True):
    """Persist that incarnation numbers up to `upto` may have been used."""

    upto: int


class MemberChanged(Struct, frozen=True):
    """A member is new (`previous` is None), or its state, address or metadata changed."""

    member: Member
    previous: MemberState | None


class MemberReaped(Struct, frozen=True):
    """A member that died or left long ago was removed from the member table."""

    name: str


class MemberConflict(Struct, frozen=True):
    """A node claims the name of a live member at another address. The claim is ignored."""

    name: str
    believed: Address
    claimed: Address


class VitalsChanged(Struct, frozen=True):
    """A member announced new vitals (application metrics, such as load)."""

    vitals: Vitals


class UserEventHeard(Struct, frozen=True):
    """A user event arrived, or this member sent one."""

    event: UserEvent


type Change = MemberChanged | MemberReaped | MemberConflict | VitalsChanged | UserEventHeard
"""The effects that the driver passes to subscribers."""

type Effect = Send | StartTimer | Exchange | AnswerExchange | JoinOutcome | LeaveSpread | ReserveIncarnations | Change

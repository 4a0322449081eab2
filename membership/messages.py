"""Messages of the membership protocol, with a size or range limit on every field.

Packets carry `Message`s (SWIM §3 and §4.2, Lifeguard §IV), and exchanges over streams carry `ExchangeBody`s. Both are
msgpack arrays that begin with a tag. A later version can append fields, which older ones ignore.
"""

from enum import Enum
from typing import Annotated

from msgspec import Meta, Struct

from membership.member import Address, Member, MemberState

MAX_META_BYTES = 512
MAX_VITALS_BYTES = 256
MAX_EVENT_BYTES = 512
MAX_KEYS_PER_ANSWER = 64
MAX_EVENTS_PER_EXCHANGE = 1024
MAX_MESSAGES_PER_PACKET = 1024
MAX_RECORDS_PER_EXCHANGE = 65_536

type Name = Annotated[str, Meta(max_length=63, pattern=r"\A[a-z0-9][a-z0-9.-]{0,62}\Z")]
type Host = Annotated[str, Meta(max_length=45, pattern=r"\A[0-9a-fA-F:.]{2,45}\Z")]
type Port = Annotated[int, Meta(ge=1, le=65_535)]
type Sequence32 = Annotated[int, Meta(ge=0, lt=2**32)]
type Incarnation = Annotated[int, Meta(ge=0, lt=2**53)]
type Counter = Annotated[int, Meta(ge=0, lt=2**53)]
type Version = Annotated[int, Meta(ge=0, le=127)]
type MetaBytes = Annotated[bytes, Meta(max_length=MAX_META_BYTES)]
type VitalsBytes = Annotated[bytes, Meta(max_length=MAX_VITALS_BYTES)]
type EventBytes = Annotated[bytes, Meta(max_length=MAX_EVENT_BYTES)]
type CoordinateBytes = Annotated[bytes, Meta(max_length=64)]
type KeyBytes = Annotated[bytes, Meta(max_length=32)]
type Reason = Annotated[str, Meta(max_length=500)]


class Ping(Struct, frozen=True, array_like=True, tag=1):
    """Requests an `Ack` from `target`. A different member that now has the same address does not respond."""

    sequence: Sequence32
    target: Name


class PingRequest(Struct, frozen=True, array_like=True, tag=2):
    """SWIM's ping-req: asks a helper to ping `target`, and to send a `Nack` if no `Ack` arrives in time."""

    sequence: Sequence32
    target: Name
    host: Host
    port: Port


class Ack(Struct, frozen=True, array_like=True, tag=3):
    """The response to a `Ping`, with the sender's network coordinate. Acks relayed by a helper have none."""

    sequence: Sequence32
    coordinate: CoordinateBytes = b""


class Nack(Struct, frozen=True, array_like=True, tag=4):
    """A helper's response to a `PingRequest` whose target did not respond in time (Lifeguard)."""

    sequence: Sequence32


class Alive(Struct, frozen=True, array_like=True, tag=5):
    """Announces that `name` is alive at this address, with this metadata.

    Only the member itself creates a new incarnation.
    """

    name: Name
    host: Host
    port: Port
    incarnation: Incarnation
    meta: MetaBytes

    @property
    def endpoint(self) -> Address:
        """Host and port."""
        return (self.host, self.port)


class Suspect(Struct, frozen=True, array_like=True, tag=6):
    """Announces that `accuser` could not reach this incarnation of `name`."""

    name: Name
    incarnation: Incarnation
    accuser: Name


class Dead(Struct, frozen=True, array_like=True, tag=7):
    """SWIM's confirm: `name` did not refute the suspicion of this incarnation in time."""

    name: Name
    incarnation: Incarnation
    accuser: Name


class Left(Struct, frozen=True, array_like=True, tag=8):
    """Announces that `name` has left the cluster gracefully."""

    name: Name
    incarnation: Incarnation


class Vitals(Struct, frozen=True, array_like=True, tag=9):
    """A member's application-defined metrics. The message with the greater (epoch, number) is newer.

    The epoch is the member's incarnation when it sent the message. It increases across restarts, even if the stored
    incarnation is lost. The number is a counter within one process.
    """

    name: Name
    epoch: Incarnation
    number: Counter
    data: VitalsBytes

    @property
    def version(self) -> tuple[int, int]:
        """The (epoch, number) pair. A greater version is newer."""
        return (self.epoch, self.number)


class UserEvent(Struct, frozen=True, array_like=True, tag=10):
    """An application message broadcast to all members, identified by (author, epoch, number).

    The epoch is the author's incarnation when its process sent its first event.
    """

    author: Name
    epoch: Incarnation
    number: Counter
    name: Name
    payload: EventBytes


type News = Alive | Suspect | Dead | Left
type Message = Ping | PingRequest | Ack | Nack | Alive | Suspect | Dead | Left | Vitals | UserEvent


class Packet(Struct, frozen=True, array_like=True):
    """The content of one datagram: the sender's protocol versions, its name, and messages."""

    lowest_version: Version
    highest_version: Version
    sender: Name
    messages: Annotated[tuple[Message, ...], Meta(max_length=MAX_MESSAGES_PER_PACKET)]


class MemberRecord(Struct, frozen=True, array_like=True):
    """One member table entry, as sent in a `PushPull`."""

    name: Name
    host: Host
    port: Port
    incarnation: Incarnation
    state: MemberState
    meta: MetaBytes
    meta_incarnation: Incarnation

    @staticmethod
    def of(member: Member) -> MemberRecord:
        """Build the record of `member`."""
        return MemberRecord(
            member.name,
            member.address,
            member.port,
            member.incarnation,
            member.state,
            member.meta,
            member.meta_incarnation,
        )

    @property
    def endpoint(self) -> Address:
        """Host and port."""
        return (self.host, self.port)


class PushPull(Struct, frozen=True, array_like=True, tag=1):
    """The sender's full state, sent for anti-entropy. The response is also a `PushPull`."""

    lowest_version: Version
    highest_version: Version
    sender: Name
    members: Annotated[tuple[MemberRecord, ...], Meta(max_length=MAX_RECORDS_PER_EXCHANGE)]
    vitals: Annotated[tuple[Vitals, ...], Meta(max_length=MAX_RECORDS_PER_EXCHANGE)]
    events: Annotated[tuple[UserEvent, ...], Meta(max_length=MAX_EVENTS_PER_EXCHANGE)] = ()
    key_fingerprint: KeyBytes = b""
    """The fingerprint of the key that the sender uses. The driver sets this and `key_generation`."""
    key_generation: Counter = 0


class StreamPing(Struct, frozen=True, array_like=True, tag=2):
    """A ping sent over a stream instead of UDP. Host and port distinguish two members that use one name."""

    target: Name
    host: Host
    port: Port


class StreamAck(Struct, frozen=True, array_like=True, tag=3):
    """The response to a `StreamPing`."""

    name: Name


class Refusal(Struct, frozen=True, array_like=True, tag=4):
    """The error response to a stream request, with the reason."""

    reason: Reason


class KeyOperation(Enum):
    """An operation on a member's keyring."""

    INSTALL = "install"
    USE = "use"
    REMOVE = "remove"
    LIST = "list"
    FETCH = "fetch"
    """Returns the secret keys, for a member that missed a rotation."""


class KeyRequest(Struct, frozen=True, array_like=True, tag=5):
    """Asks a member to change or list its keyring.

    `key` is empty for LIST and FETCH. `generation` applies only to USE.
    """

    operation: KeyOperation
    key: KeyBytes
    generation: Counter = 0


class KeyAnswer(Struct, frozen=True, array_like=True, tag=6):
    """The response to a `KeyRequest`: the key fingerprints after the operation, with the active key first.

    For FETCH, it contains the keys themselves.
    """

    keys: Annotated[tuple[KeyBytes, ...], Meta(max_length=MAX_KEYS_PER_ANSWER)]
    generation: Counter = 0


type ExchangeBody = PushPull | StreamPing | StreamAck | Refusal | KeyRequest | KeyAnswer

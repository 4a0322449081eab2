"""The messages of the peer channel, and their msgpack encoding. Pure.

A message is an array that begins with the number of its type. New fields can be added at the end: older nodes ignore
them.
"""

import struct
from typing import Any, Literal

import msgspec

from hivemind.peer.frames import LENGTH_BYTES, FrameError, pack_frame
from runtime.peers.errors import FrameTooLarge

Kind = Literal["rpc", "link", "stream", "join"]


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """Which run of a node's daemon dials, and the address that it advertises."""

    boot_id: str
    host: str
    port: int

    @property
    def address(self) -> tuple[str, int]:
        return self.host, self.port


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The dialling side's first message."""

    min_version: int
    max_version: int
    node_id: str
    cluster_id: str
    """Empty if a node wants to join, because it has no cluster yet."""
    kind: Kind
    service: str = ""
    claim: Claim | None = None
    """None from older versions, and from programs that only borrow a node's identity."""


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The accepting side's answer to a Hello."""

    version: int
    node_id: str
    cluster_id: str
    ca_pems: tuple[str, ...] = ()
    """Only for a joining node, which compares them with its token's fingerprint."""


REMOVED = "removed"
"""The code of `Refused` for a node that was removed from the cluster."""


DUPLICATE = "duplicate"
"""The code for a daemon whose node is running on another machine. The refused side confirms it with the same code."""
NAME_IN_USE = "name_in_use"
"""The code for a daemon that must try again, because it is not yet known whether it is a duplicate."""


MET = "met"
"""The code with which a node ends a connection that it made only to learn which node answers."""


class Refused(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Ends a connection or stream, with the reason. Either side may send it."""

    code: str
    message: str


class Request(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A call; or, with id 0, the first message on a stream.

    `index` is the log index that the receiver should have applied before it handles the request. `token` identifies
    a resumable call across connections.
    """

    id: int
    service: str
    body: Any
    index: int = 0
    token: bytes = b""


class Response(msgspec.Struct, frozen=True, array_like=True, tag=4):
    id: int
    body: Any


class Failure(msgspec.Struct, frozen=True, array_like=True, tag=5):
    id: int
    code: str
    message: str


class Cancel(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """The caller has given up the call."""

    id: int


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=7):
    pass


class Pong(msgspec.Struct, frozen=True, array_like=True, tag=8):
    pass


class LinkMessage(msgspec.Struct, frozen=True, array_like=True, tag=9):
    body: Any


class Data(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Bytes of a stream."""

    data: bytes


class Eof(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """The sender sends no more Data."""


Message = Hello | Welcome | Refused | Request | Response | Failure | Cancel | Ping | Pong | LinkMessage | Data | Eof

_DATA_HEAD = struct.Struct(">I3sI")
"""The frame's length; an array of 2 with the tag of `Data`, and bytes with a length of 32 bits."""
_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode_frame(message: Message, max_frame_bytes: int) -> bytes:
    """The message as a frame.

    Raises:
        FrameTooLarge: the message is over the limit.
        TypeError, OverflowError: the body has other types than those of msgpack.
    """
    payload = _ENCODER.encode(message)
    if len(payload) > max_frame_bytes:
        raise FrameTooLarge(f"a message of {len(payload)} bytes; the limit is {max_frame_bytes}")
    return pack_frame(payload)


def data_head(length: int) -> bytes:
    """The frame of a `Data` with `length` bytes, up to these bytes. Bulk data is sent after it without a copy."""
    return _DATA_HEAD.pack(length + _DATA_HEAD.size - LENGTH_BYTES, b"\x92\x0a\xc6", length)


def decode_payload(payload: bytes | memoryview) -> Message:
    """The message in a frame's payload. Raises FrameError for any invalid bytes."""
    try:
        return _DECODER.decode(payload)
    except (msgspec.MsgspecError, RecursionError, ValueError, TypeError, OverflowError) as error:
        raise FrameError(f"not a message: {error}") from error


def plain_copy(body: Any) -> Any:
    """The body as another node would receive it, so that a node's calls to itself behave like remote ones."""
    return msgspec.msgpack.decode(_ENCODER.encode(body))

"""The wire messages of the node-to-node protocol, and their msgpack encoding.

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
    """Identifies the connecting daemon: the boot ID of its current run, and the address that it advertises."""

    boot_id: str
    host: str
    port: int

    @property
    def address(self) -> tuple[str, int]:
        return self.host, self.port


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The client's first message, which opens the handshake."""

    min_version: int
    max_version: int
    node_id: str
    cluster_id: str
    """Empty if a node wants to join, because it has no cluster yet."""
    kind: Kind
    service: str = ""
    claim: Claim | None = None
    """None if sent by an older version, or by a program that only borrows a node's identity."""


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The server's response that accepts a `Hello`."""

    version: int
    node_id: str
    cluster_id: str
    ca_pems: tuple[str, ...] = ()
    """The cluster's CA certificates. Sent only to a joining node, which compares them with its token's fingerprint."""


REMOVED = "removed"
"""The `Refused` code for a node that was removed from the cluster."""
REJOIN_ADVICE = "; move its data-dir aside and join it again with a token"
"""The end of a `REMOVED` message, which a removed daemon prints when it exits.

The errors of calls omit it, because they also reach the API clients of a node that is leaving voluntarily.
"""


DUPLICATE = "duplicate"
"""The `Refused` code for a daemon whose node is already running on another machine.

The rejected side acknowledges it with the same code.
"""
NAME_IN_USE = "name_in_use"
"""The `Refused` code for a daemon that must retry, because it is not yet known whether it is a duplicate."""


IDENTIFY_ONLY = "met"
"""The `Refused` code that closes a connection that was opened only to identify the peer."""


class Refused(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Ends a connection or stream, with the reason. Either side may send it."""

    code: str
    message: str


class Request(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """An RPC request or, with id 0, the first message on a stream.

    `index` is the Raft log index that the receiver should have applied before it handles the request. `token`
    identifies a resumable call across connections.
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
    """Tells the server that the caller has abandoned the call."""

    id: int


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=7):
    pass


class Pong(msgspec.Struct, frozen=True, array_like=True, tag=8):
    pass


class LinkMessage(msgspec.Struct, frozen=True, array_like=True, tag=9):
    body: Any


class Data(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """A chunk of a stream's bytes."""

    data: bytes


class Eof(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Ends the sender's direction of a stream: no more `Data` follows."""


Message = Hello | Welcome | Refused | Request | Response | Failure | Cancel | Ping | Pong | LinkMessage | Data | Eof

_DATA_HEAD = struct.Struct(">I3sI")
"""The header of a `Data` frame: the frame length, the msgpack prefix with the tag, and the 32-bit data length."""
_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode_frame(message: Message, max_frame_bytes: int) -> bytes:
    """Encode the message as a length-prefixed frame.

    Raises:
        FrameTooLarge: the message exceeds the limit.
        TypeError, OverflowError: msgpack cannot encode the body.
    """
    payload = _ENCODER.encode(message)
    if len(payload) > max_frame_bytes:
        raise FrameTooLarge(f"a message of {len(payload)} bytes; the limit is {max_frame_bytes}")
    return pack_frame(payload)


def make_data_frame_header(length: int) -> bytes:
    """Return the header of a `Data` frame for `length` bytes, so that bulk data can follow it without a copy."""
    return _DATA_HEAD.pack(length + _DATA_HEAD.size - LENGTH_BYTES, b"\x92\x0a\xc6", length)


def decode_payload(payload: bytes | memoryview) -> Message:
    """Decode the message in a frame's payload. Raises `FrameError` for any invalid input."""
    try:
        return _DECODER.decode(payload)
    except (msgspec.MsgspecError, RecursionError, ValueError, TypeError, OverflowError) as error:
        raise FrameError(f"not a message: {error}") from error


def copy_via_msgpack(body: Any) -> Any:
    """Round-trip the body through msgpack, so that a node's calls to itself behave like remote calls."""
    return msgspec.msgpack.decode(_ENCODER.encode(body))

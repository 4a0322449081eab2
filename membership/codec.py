"""Wire format of the membership protocol: msgpack with field limits, and packet encryption.

A datagram is one format byte followed by the packet, encrypted with the keyring. The format byte leaves room for future
formats. Invalid input raises `CodecError`.

Exchanges (request and response over a stream) are not encrypted here, because the stream is already encrypted and
authenticated.
"""

from collections.abc import Sequence

import msgspec

from membership.errors import CodecError, VersionMismatch
from membership.keyring import SEAL_BYTES, Keyring
from membership.messages import ExchangeBody, Message, Packet, Version

LOWEST_VERSION = 1
HIGHEST_VERSION = 1
"""The protocol versions that this code supports."""

FORMAT = b"\x01"
DATAGRAM_OVERHEAD_BYTES = len(FORMAT) + SEAL_BYTES
MAX_EXCHANGE_BYTES = 16 * 1024 * 1024
MIN_PACKET_BYTES = 1024
"""Minimum packet size: fits a ping plus an `Alive` message with the longest name and metadata."""

_encoder = msgspec.msgpack.Encoder()
_packet_decoder = msgspec.msgpack.Decoder(Packet)
_exchange_decoder = msgspec.msgpack.Decoder(ExchangeBody)


class _Envelope(msgspec.Struct, frozen=True, array_like=True):
    """A `Packet` whose messages are already encoded."""

    lowest_version: int
    highest_version: int
    sender: str
    messages: list[msgspec.Raw]


class _VersionHeader(msgspec.Struct, frozen=True, array_like=True):
    """The leading fields of a `Packet`, which every protocol version can decode."""

    lowest_version: Version
    highest_version: Version


_versions_decoder = msgspec.msgpack.Decoder(_VersionHeader)


def encode_message(message: Message) -> bytes:
    """Encode one message for a packet."""
    return _encoder.encode(message)


def packet_overhead_bytes(sender: str) -> int:
    """Return the size of an unencrypted packet, excluding its messages."""
    return len(_encoder.encode(_Envelope(LOWEST_VERSION, HIGHEST_VERSION, sender, []))) + 2


def encode_packet(sender: str, messages: Sequence[bytes]) -> bytes:
    """Build an unencrypted packet from encoded messages."""
    raw = [msgspec.Raw(message) for message in messages]
    return _encoder.encode(_Envelope(LOWEST_VERSION, HIGHEST_VERSION, sender, raw))


def decode_packet(plain: bytes) -> Packet:
    """Decode an unencrypted packet. Raises CodecError, VersionMismatch."""
    try:
        packet = _packet_decoder.decode(plain)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        _check_packet_protocol_version(plain)
        raise CodecError(f"not a packet: {error}") from error
    check_overlap(packet.lowest_version, packet.highest_version)
    return packet


def _check_packet_protocol_version(plain: bytes) -> None:
    """Raise `VersionMismatch` if an undecodable packet uses an unsupported protocol version."""
    try:
        versions = _versions_decoder.decode(plain)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return
    check_overlap(versions.lowest_version, versions.highest_version)


def check_overlap(lowest: int, highest: int) -> None:
    """Raise `VersionMismatch` if no protocol version in the range is supported."""
    if lowest > HIGHEST_VERSION or highest < LOWEST_VERSION:
        raise VersionMismatch(
            f"the sender speaks protocol versions {lowest} to {highest}, we speak {LOWEST_VERSION} to {HIGHEST_VERSION}"
        )


def seal_packet(keyring: Keyring, plain: bytes) -> bytes:
    """Encrypt a packet as a datagram."""
    return FORMAT + keyring.seal(plain)


def open_packet(keyring: Keyring, datagram: bytes) -> Packet:
    """Decrypt and decode a datagram. Raises CodecError, NotSealedForUs, VersionMismatch."""
    if datagram[:1] != FORMAT:
        raise CodecError("the datagram has an unknown format")
    return decode_packet(keyring.open(datagram[1:]))


def encode_exchange(body: ExchangeBody) -> bytes:
    """Encode the request or response of a stream exchange."""
    return _encoder.encode(body)


def decode_exchange(payload: bytes) -> ExchangeBody:
    """Decode the payload of an exchange. Raises CodecError."""
    if len(payload) > MAX_EXCHANGE_BYTES:
        raise CodecError(f"an exchange of {len(payload)} bytes is over the limit of {MAX_EXCHANGE_BYTES}")
    try:
        body: ExchangeBody = _exchange_decoder.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise CodecError(f"not an exchange: {error}") from error
    return body

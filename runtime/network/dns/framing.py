"""Send and receive DNS messages on a TCP stream, each prefixed with a two-byte length (RFC 1035 §4.2.2)."""

import trio


async def send_message(stream: trio.abc.SendStream, message: bytes) -> None:
    await stream.send_all(len(message).to_bytes(2, "big") + message)


async def receive_message(stream: trio.abc.ReceiveStream) -> bytes | None:
    """Return the next message, or None if the stream has ended.

    Raises:
        EOFError: the stream ended within a message.
    """
    length = await _receive_exactly(stream, 2)
    if not length:
        return None
    message = await _receive_exactly(stream, int.from_bytes(length, "big"))
    if not message:
        raise EOFError("the stream ended in a message")
    return message


async def _receive_exactly(stream: trio.abc.ReceiveStream, count: int) -> bytes:
    """Read exactly `count` bytes, or return empty bytes if the stream has already ended."""
    received = bytearray()
    while len(received) < count:
        piece = await stream.receive_some(count - len(received))
        if not piece:
            if received:
                raise EOFError("the stream ended in a message")
            return b""
        received += piece
    return bytes(received)

"""TLS over a trio socket, optimised for many small messages.

trio's `SSLStream` takes two locks and three checkpoints per message, and under load an iteration of the event loop
costs more than the encryption. Here, `try_send_without_waiting` sends without yielding if the kernel's buffer has
space, and receiving yields once. The end of the TCP connection counts as the end of the data even without TLS's
`close_notify`, because the framing reveals truncation.
"""

import os
import ssl

import trio

from hivemind.peer.handshake_turns import wait_for_handshake_turn
from runtime.bulk_transfer import Bytes, SocketWait, Steps, run_transfer_in_event_loop
from runtime.read_coalescing import wait_for_bytes

_READ_BYTES = 64 * 1024
_RECORD_BYTES = 17 * 1024
"""An upper bound on the size of a TLS record. The TLS layer may already have buffered this much of a message."""
_AT_ONCE_BYTES, _GATHER_S = 1 << 20, 0.1
_CACHED_BYTES = 256 * 1024
"""Long messages are encrypted and sent in chunks of this size, so that each chunk is still in the CPU cache."""
HTTP = "http/1.1"
"""HTTP's name in ALPN."""


class TlsStream(trio.abc.AsyncResource):
    """A TLS connection. One task may send while another receives.

    Encrypted data is sent in order. If a sender is cancelled, the next one sends the rest of its data first.
    """

    def __init__(
        self, transport_stream: trio.SocketStream, context: ssl.SSLContext, *, server_side: bool = False
    ) -> None:
        self.transport_stream = transport_stream
        self._socket = transport_stream.socket
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._unsent = b""
        self._ended = False
        self._answered_http = False

    def peer_certificate_der(self) -> bytes | None:
        """Return the peer's certificate in DER format."""
        return self._tls.getpeercert(binary_form=True)

    @property
    def is_peer_http_server(self) -> bool:
        """Whether the peer is an HTTP server. An HTTPS server is detected only if this client offered HTTP in ALPN."""
        return self._answered_http or self._tls.selected_alpn_protocol() == HTTP

    async def do_handshake(self) -> None:
        """Perform the TLS handshake.

        Raises:
            BrokenResourceError: caused by an OSError, or by an SSLError that has been sent to the peer as an alert.
        """
        while True:
            await wait_for_handshake_turn()
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
                data = await self._read()
                self._answered_http = self._answered_http or data.startswith(b"HTTP/")
                self._feed_tls_layer(data)
            except ssl.SSLError as error:
                await self._flush()
                raise trio.BrokenResourceError from error
            else:
                break
        if self._tls.server_side:
            # Leave the session tickets to be sent with the first data. A client that rejects this node may close
            # without reading them, and the resulting reset would lose its reason.
            await trio.lowlevel.checkpoint()
        else:
            await self._flush()

    def try_send_without_waiting(self, data: bytes) -> bool:
        """Send without waiting. If earlier data is still unsent, do nothing and return False.

        If the kernel's buffer is full, the remainder is sent by the next `send_all`: see `has_unsent`.

        Raises:
            BrokenResourceError, ClosedResourceError
        """
        if self._unsent:
            return False
        self._encrypt(data)
        self._write_unsent_to_socket()
        return True

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    async def send_all(self, data: bytes | bytearray) -> None:
        """Send all of `data`, waiting in the event loop whenever the socket is full."""
        await run_transfer_in_event_loop(self.sending(data))

    def sending(self, data: Bytes, head: bytes = b"") -> Steps[None]:
        """Return a generator of I/O steps that sends `head` and `data` after all earlier data.

        If the steps run in a worker thread, no other task may use this connection meanwhile. Raises BrokenResourceError
        or ClosedResourceError.
        """
        self._encrypt(head)
        rest = memoryview(data)
        try:
            while len(rest) > _CACHED_BYTES:
                self._encrypt(rest[:_CACHED_BYTES])
                rest = rest[_CACHED_BYTES:]
                yield from self._flush_steps()
        finally:
            # Encrypt the rest even when cancelled, so that the next message follows a complete one.
            self._encrypt(rest)
        yield from self._flush_steps()

    def _flush_steps(self) -> Steps[None]:
        while self._unsent:
            self._write_unsent_to_socket()
            if self._unsent:
                yield SocketWait(self._socket, writable=True)

    async def receive_some(self, expected_bytes: int = 1) -> bytes:
        """Return the next decrypted data, or b"" at the end of the stream.

        `expected_bytes` is how much must arrive before the caller can use any of it. This lets most of a long message
        be read in one call.

        Raises:
            BrokenResourceError, ClosedResourceError
        """
        while True:
            if data := self._decrypt():
                return data
            if self._ended:
                return b""
            self._feed_tls_layer(await self._read(expected_bytes - _RECORD_BYTES))

    def receiving(self, expected_bytes: int = 1) -> Steps[bytes]:
        """Return a generator of I/O steps that receives the next decrypted data in a worker thread.

        The result is b"" at the end of the stream.

        No other task may use this connection meanwhile.
        """
        while not (data := self._decrypt()) and not self._ended:
            wanted_bytes = min(max(1, expected_bytes - _RECORD_BYTES), _AT_ONCE_BYTES)
            yield SocketWait(self._socket, wanted_bytes=wanted_bytes, gather_s=_GATHER_S)
            try:
                self._feed_tls_layer(os.read(self._socket.fileno(), max(_READ_BYTES, wanted_bytes)))
            except BlockingIOError:
                continue
            except OSError as error:
                raise self._to_stream_error(error) from error
        return data

    async def aclose(self) -> None:
        """Close the socket, without TLS's `close_notify`."""
        await self.transport_stream.aclose()

    def _feed_tls_layer(self, data: bytes) -> None:
        """Pass received bytes to the TLS layer. b"" means the end of the connection."""
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()
            self._ended = True

    def _encrypt(self, data: bytes | memoryview) -> None:
        if not data:
            return
        try:
            self._tls.write(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError from error
        self._unsent += self._outgoing.read()

    def _decrypt(self) -> bytes:
        """Decrypt all received records."""
        parts = []
        try:
            # Reading when nothing is left raises an exception, which costs as much as decrypting a small message.
            while self._incoming.pending or self._tls.pending() or self._ended:
                part = self._tls.read(_READ_BYTES)
                if not part:
                    self._ended = True
                    break
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            if not parts and not self._ended:
                raise trio.BrokenResourceError from error
        # TLS may have produced a response to a key update.
        self._unsent += self._outgoing.read()
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def _read(self, expected_bytes: int = 0) -> bytes:
        """Read raw bytes from the socket. Return b"" at the end of the connection."""
        while True:
            try:
                if expected_bytes > _RECORD_BYTES:
                    await wait_for_bytes(self._socket, min(expected_bytes, _AT_ONCE_BYTES), _GATHER_S)
                await trio.lowlevel.wait_readable(self._socket)
                return os.read(self._socket.fileno(), max(_READ_BYTES, min(expected_bytes, _AT_ONCE_BYTES)))
            except BlockingIOError:
                continue
            except OSError as error:
                raise self._to_stream_error(error) from error

    def _write_unsent_to_socket(self) -> None:
        """Write as much unsent data as fits into the kernel's buffer."""
        try:
            self._unsent = self._unsent[os.write(self._socket.fileno(), self._unsent) :]
        except BlockingIOError:
            pass
        except OSError as error:
            raise self._to_stream_error(error) from error

    async def _flush(self) -> None:
        self._unsent += self._outgoing.read()
        if self._unsent:
            self._write_unsent_to_socket()
        while self._unsent:
            await trio.lowlevel.wait_writable(self._socket)
            self._write_unsent_to_socket()

    def _to_stream_error(self, error: OSError) -> Exception:
        if self._socket.fileno() < 0:
            return trio.ClosedResourceError("this stream was closed")
        return trio.BrokenResourceError(str(error))

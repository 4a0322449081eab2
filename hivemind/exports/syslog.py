"""Send logs to a syslog server, over UDP, TCP or TLS.

Syslog has no acknowledgements. Over TCP and TLS, lines count as delivered once the server's kernel has acknowledged
them. Over UDP, they count as delivered unless ICMP reports that nothing is listening.
"""

import fcntl
import os
import select
import socket
import ssl
import struct
import termios
from collections.abc import Sequence

import trio

from hivemind.exports import log_formats
from hivemind.exports.delivery import RejectedItems, TargetAway
from hivemind.exports.log_lines import LogChunk
from runtime.outgoing_tls import make_client_context
from runtime.request_errors import describe_error

PORT = 514
TLS_PORT = 6514
TIMEOUT_S = 15.0
"""How long a connection may stall before it times out."""
_CHUNK_BYTES = 64 * 1024
_POLL_S = 0.01
_ICMP_WAIT_S = 0.05
"""How long to wait for an ICMP "port unreachable" error after sending over UDP."""


class SyslogTarget:
    """A `LogTarget` for a syslog server. `source` is the app name for the daemon's own lines."""

    def __init__(self, scheme: str, host: str, port: int | None, source: str) -> None:
        self._kind = scheme.partition("+")[2]
        self._host = host
        self._port = port or (TLS_PORT if self._kind == "tls" else PORT)
        self._source = source
        self._connection: _Connection | None = None

    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        try:
            if self._kind:
                await self._send_over_tcp(parts)
            else:
                with trio.fail_after(TIMEOUT_S):
                    await self._send_datagrams(parts)
        except (OSError, UnicodeError, trio.BrokenResourceError, trio.TooSlowError) as error:
            await self.aclose()
            raise TargetAway(f"syslog at {self._host}:{self._port}: {_describe_root_cause(error)}") from error
        return RejectedItems()

    async def _send_over_tcp(self, parts: Sequence[LogChunk]) -> None:
        data = await trio.to_thread.run_sync(
            log_formats.frame_syslog_messages, log_formats.encode_syslog(parts, self._source)
        )
        if self._connection is not None and self._connection.is_closed():
            await self.aclose()
        if self._connection is None:
            context = await trio.to_thread.run_sync(make_client_context) if self._kind == "tls" else None
            with trio.fail_after(TIMEOUT_S):
                tcp = await trio.open_tcp_stream(self._host, self._port)
            self._connection = _Connection(tcp, context, self._host)
        await self._connection.send_and_await_tcp_ack(data)

    async def _send_datagrams(self, parts: Sequence[LogChunk]) -> None:
        found = await trio.socket.getaddrinfo(self._host, self._port, type=socket.SOCK_DGRAM)
        # Try every address, because the server may listen only on IPv4 or only on IPv6.
        for family, _, _, _, address in found:
            try:
                with trio.socket.socket(family, socket.SOCK_DGRAM) as sender:
                    # Only a connected socket gets the errors that ICMP reports.
                    await sender.connect(address)
                    for message in log_formats.encode_syslog(parts, self._source):
                        await sender.send(message)
                    with trio.move_on_after(_ICMP_WAIT_S):
                        await sender.recv(1)
            except OSError:
                if address == found[-1][4]:
                    raise
            else:
                return

    async def aclose(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await trio.aclose_forcefully(connection.stream)


class _Connection:
    """A TCP connection to the syslog server, with TLS if `context` is given."""

    def __init__(self, tcp: trio.SocketStream, context: ssl.SSLContext | None, host: str) -> None:
        self._socket = tcp.socket
        self.stream: trio.abc.Stream = tcp if context is None else trio.SSLStream(tcp, context, server_hostname=host)

    def is_closed(self) -> bool:
        """Return whether the server has closed the connection.

        A write would not reveal this: the kernel accepts it.
        """
        poll = select.poll()
        poll.register(self._socket.fileno(), select.POLLRDHUP)
        return bool(poll.poll(0))

    async def send_and_await_tcp_ack(self, data: bytes) -> None:
        """Send `data`, and wait until it is acknowledged. Raises OSError, BrokenResourceError and TooSlowError."""
        with trio.fail_after(TIMEOUT_S) as scope:
            for start in range(0, len(data), _CHUNK_BYTES):
                await self.stream.send_all(data[start : start + _CHUNK_BYTES])
                scope.deadline = trio.current_time() + TIMEOUT_S
            left = self._count_unacknowledged_bytes()
            while left:
                await trio.sleep(_POLL_S)
                before, left = left, self._count_unacknowledged_bytes()
                if left < before:
                    scope.deadline = trio.current_time() + TIMEOUT_S

    def _count_unacknowledged_bytes(self) -> int:
        """Return the number of bytes that the server has not acknowledged (tcp(7), SIOCOUTQ).

        Raises OSError after a connection reset.
        """
        if code := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))
        return int(struct.unpack("i", fcntl.ioctl(self._socket.fileno(), termios.TIOCOUTQ, bytes(4)))[0])


def _describe_root_cause(error: BaseException) -> str:
    """Describe the root cause of `error`, which trio wraps in its own exceptions."""
    if isinstance(error, trio.TooSlowError):
        return f"no progress for {TIMEOUT_S:g} s"
    while (cause := error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__) is not None:
        error = cause
    return describe_error(error)

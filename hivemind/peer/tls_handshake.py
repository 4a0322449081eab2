"""Performs TLS handshakes between nodes, and turns their failures into readable messages on both sides."""

import socket
import ssl

import trio

from hivemind.peer.tls_stream import TlsStream

_ALERTS = {
    "TLSV1_ALERT_UNKNOWN_CA": "it does not know our certificate's CA: it belongs to another cluster",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "our certificate has expired: join again with a token",
    "SSLV3_ALERT_BAD_CERTIFICATE": "it rejected our certificate as invalid",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": "it did not accept our certificate",
    "TLSV1_ALERT_DECRYPT_ERROR": "it could not verify our certificate's signature: it belongs to another cluster",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it requires a certificate",
}
_VERIFY = {
    18: "its certificate is self-signed, not of our cluster's CA",
    19: "its certificate is of another cluster's CA",
    20: "its certificate is of another cluster's CA",
    7: "its certificate's signature is wrong: it belongs to another cluster's CA",
}
_ALERT_LINGER_S = 1.0
_LINGER_BYTES = 64 * 1024


class TlsRefused(Exception):
    """One side did not accept the other's certificate. The message says which side and why."""


class TlsFailed(Exception):
    """The other side does not support TLS 1.3, or disconnected during the handshake."""


async def handshake(stream: TlsStream) -> None:
    """Perform the TLS handshake. On failure, let the peer receive the TLS alert before raising.

    Raises:
        TlsRefused: a certificate was rejected.
        TlsFailed: any other failure.
    """
    try:
        await stream.do_handshake()
    except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
        await _drain_before_close(stream.transport_stream)
        raise convert_tls_error(error) from error


def convert_tls_error(error: BaseException) -> TlsRefused | TlsFailed:
    """Convert the error of a broken TLS stream into an exception with a readable reason."""
    cause = error.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return TlsRefused(_VERIFY.get(cause.verify_code, f"its certificate: {cause.verify_message}"))
    if isinstance(cause, ssl.SSLError):
        if cause.reason in _ALERTS:
            return TlsRefused(_ALERTS[cause.reason])
        return TlsFailed(f"TLS failed: {(cause.reason or 'closed in the handshake').replace('_', ' ').lower()}")
    return TlsFailed(f"the connection was lost ({cause or error})" if str(cause or error) else "connection lost")


def enable_tcp_keepalive(stream: trio.SocketStream) -> None:
    """Enable TCP keepalive, so that a dead peer is detected on an idle connection within about 25 s."""
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # TCP_USER_TIMEOUT would also break a stream whose reader only pauses.
    for name, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3)):
        option = getattr(socket, name, None)
        if option is not None:
            stream.setsockopt(socket.IPPROTO_TCP, option, value)


async def _drain_before_close(stream: trio.SocketStream) -> None:
    """Drain some input before the stream is closed.

    Closing with unread input would reset the connection, and the peer could miss the TLS alert.
    """
    with trio.move_on_after(_ALERT_LINGER_S):
        try:
            await half_close_and_drain(stream)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return


async def half_close_and_drain(stream: trio.SocketStream) -> None:
    """Half-close the stream, and discard a limited amount of input until the other side closes too."""
    await stream.send_eof()
    left = _LINGER_BYTES
    while left > 0:
        data = await stream.receive_some(min(left, 16_384))
        if not data:
            return
        left -= len(data)

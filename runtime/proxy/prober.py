"""Sends health probes from the node to its own proxy, on the ports that visitors use.

All domains share a few connections, because a TLS handshake costs as much as twenty requests.
"""

import socket
import ssl
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress

import h11
import trio
from msgspec import Struct

from runtime.proxy.config import QUIET_HEADER
from runtime.proxy.request_holding import PROBE_AGENT
from runtime.proxy.route_health import ProbeResult

TIMEOUT_S = 10.0
"""Probe timeout. It is shorter than a metrics bucket, so a hanging route is still probed at the end of each bucket."""
_MAX_CONNECTIONS = 32
_NEXT_CONNECTION_DELAY_S = 0.1
_BODY_TIMEOUT_S = 0.05
_MAX_BODY_BYTES = 256 << 10
"""Larger or slower bodies are abandoned, and the next probe opens a new connection."""


class ProbeRequest(Struct, frozen=True, kw_only=True):
    """A GET probe for the route target named `target`.

    If `is_quiet`, the probe is not written to the access log. If `is_secure`, `port` uses TLS.
    """

    target: str
    host: str
    path: str
    port: int
    is_secure: bool
    is_quiet: bool


ProbeCallback = Callable[[ProbeRequest, ProbeResult | None], None]
"""Callback for a probe's result, which is None if the proxy itself did not accept the request."""


class Prober:
    """Probes routes through the proxy at `address`."""

    def __init__(self, address: str) -> None:
        self._address = address
        # The certificates are the node's own, and may be from any CA.
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE

    async def probe(self, requests: Sequence[ProbeRequest], note: ProbeCallback) -> None:
        """Send all requests sequentially, opening additional connections if some are slow."""
        waiting = deque(requests)
        async with trio.open_nursery() as nursery:
            for _ in range(_MAX_CONNECTIONS):
                left = len(waiting)
                nursery.start_soon(self._send_queued_probes, waiting, note)
                while waiting:
                    await trio.sleep(_NEXT_CONNECTION_DELAY_S)
                    if len(waiting) == left:
                        break
                    left = len(waiting)
                if not waiting:
                    break

    async def _send_queued_probes(self, waiting: deque[ProbeRequest], note: ProbeCallback) -> None:
        streams: dict[int, trio.abc.Stream] = {}
        try:
            while waiting:
                request = waiting.popleft()
                is_reused = request.port in streams
                probe = await self._send(request, streams)
                if probe is None and is_reused:
                    # If a replica resets a request, HAProxy sends its 502 only on a new connection. It closes a used
                    # one, and expects the client to retry (RFC 9112, §9.3.1).
                    probe = await self._send(request, streams)
                note(request, probe)
        finally:
            for stream in streams.values():
                await trio.aclose_forcefully(stream)

    async def _send(self, request: ProbeRequest, streams: dict[int, trio.abc.Stream]) -> ProbeResult | None:
        """Send `request` on the stream for its port. The stream stays in `streams` if it can be reused."""
        began_s, stream, is_reusable = trio.current_time(), streams.pop(request.port, None), False
        parser, probe = h11.Connection(h11.CLIENT), None
        try:
            with trio.move_on_after(TIMEOUT_S), suppress(OSError, trio.BrokenResourceError, h11.ProtocolError):
                stream = stream or await self._connect(request)
                await stream.send_all(_encode_http_request(parser, request))
                event = None
                while not isinstance(event, h11.Response):
                    event = await _read_event(stream, parser)
                probe = ProbeResult(event.status_code, began_s, trio.current_time())
                is_reusable = await _skip_body(stream, parser)
            if probe is None and stream is not None and trio.current_time() - began_s >= TIMEOUT_S:
                probe = ProbeResult(0, began_s, trio.current_time())
            return probe
        finally:
            if is_reusable and stream is not None:
                streams[request.port] = stream
            elif stream is not None:
                await trio.aclose_forcefully(stream)

    async def _connect(self, request: ProbeRequest) -> trio.abc.Stream:
        plain = trio.socket.socket(socket.AF_INET6 if ":" in self._address else socket.AF_INET)
        try:
            # The proxy recognizes the node's own requests by this source address.
            await plain.bind((self._address, 0))
            await plain.connect((self._address, request.port))
        except BaseException:
            plain.close()
            raise
        stream = trio.SocketStream(plain)
        if not request.is_secure:
            return stream
        return trio.SSLStream(stream, self._tls, server_hostname=request.host, https_compatible=True)


def _encode_http_request(parser: h11.Connection, request: ProbeRequest) -> bytes:
    headers = [("Host", request.host), ("User-Agent", PROBE_AGENT), ("Accept", "*/*")]
    if request.is_quiet:
        headers.append((QUIET_HEADER, "1"))
    head = parser.send(h11.Request(method="GET", target=request.path, headers=headers))
    return head + parser.send(h11.EndOfMessage())


async def _read_event(stream: trio.abc.ReceiveStream, parser: h11.Connection) -> object:
    """Return the response's next h11 event. Raises h11.ProtocolError, including if the connection closes early."""
    while (event := parser.next_event()) is h11.NEED_DATA:
        parser.receive_data(bytes(await stream.receive_some()))
    return event


async def _skip_body(stream: trio.abc.ReceiveStream, parser: h11.Connection) -> bool:
    """Discard the response body. Return whether it ended, so that the connection can be reused."""
    left = _MAX_BODY_BYTES
    with trio.move_on_after(_BODY_TIMEOUT_S):
        while left > 0 and isinstance(event := await _read_event(stream, parser), h11.Data):
            left -= len(event.data)
    return parser.their_state is h11.DONE

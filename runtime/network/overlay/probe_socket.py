"""The UDP socket that sends the overlay's connectivity probes and responds to those of other nodes.

A packet consists of its kind, a random token and, in long probes, padding. A response has no padding, so that this node
cannot be used to amplify traffic.
"""

import secrets
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import TracebackType

import trio

from consensus.model.overlay_network import in_ranges
from runtime.network.overlay.plan import ECHO_PORT

_PROBE, _ANSWER = b"hm?", b"hm!"
_TOKEN_BYTES = 8
_HEADERS_BYTES = 28
"""The size of the headers: IP (20) and UDP (8)."""
_IP_FREEBIND, _IP_MTU_DISCOVER, _IP_PMTUDISC_DO = 15, 10, 2
_DATAGRAM_BYTES = 65536


class EchoSocket[Key]:
    """Sends overlay probes, and responds to probes from other nodes.

    Args:
        address: this node's address in the overlay, on which probes are sent and received.
        on_answer: called with the key of each probe that gets a response in time.
    """

    def __init__(self, address: str, on_answer: Callable[[Key], None]) -> None:
        """Bind the socket. Raises OSError."""
        self._on_answer = on_answer
        self._pending: dict[bytes, Key] = {}
        self._socket = _bind_echo_socket(address)

    def __enter__(self) -> EchoSocket[Key]:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._socket.close()

    def forget_pending_probes(self) -> None:
        """Ignore any further responses to the probes sent so far."""
        self._pending.clear()

    def send_probe(self, address: str, key: Key, packet_bytes: int = 0) -> None:
        """Send a probe, padded to `packet_bytes` including headers. A send error counts as no response."""
        token = secrets.token_bytes(_TOKEN_BYTES)
        self._pending[token] = key
        with suppress(OSError):
            self._socket.sendto((_PROBE + token).ljust(packet_bytes - _HEADERS_BYTES, b"\0"), (address, ECHO_PORT))

    async def run(self, ranges: Callable[[], Sequence[str]]) -> None:
        """Receive responses, and respond to probes from addresses in the overlay's ranges, until cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            with suppress(OSError):
                packet, sender = self._socket.recvfrom(_DATAGRAM_BYTES)
                kind, token = packet[: len(_PROBE)], packet[len(_PROBE) : len(_PROBE) + _TOKEN_BYTES]
                if kind == _ANSWER:
                    if (key := self._pending.pop(token, None)) is not None:
                        self._on_answer(key)
                elif kind == _PROBE and in_ranges(ranges(), sender[0]):
                    self._socket.sendto(_ANSWER + token, sender)


def _bind_echo_socket(address: str) -> socket.socket:
    """Return a socket bound to `address`, even if no interface has it yet.

    Its packets are never fragmented, so that long probes test the path's MTU.
    """
    bound = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        bound.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        bound.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _IP_PMTUDISC_DO)
        bound.bind((address, ECHO_PORT))
    except BaseException:
        bound.close()
        raise
    return bound

"""Carries the gossip protocol's request-response exchanges as RPCs over the peer channel."""

from functools import partial
from typing import Any

from hivemind.peer.channel import PeerChannel
from membership import EXCHANGE_KINDS, Membership


class GossipExchange:
    """Implements `membership.StreamExchange` with peer channel calls."""

    def __init__(self, channel: PeerChannel) -> None:
        self._channel = channel

    async def exchange(self, name: str, kind: str, payload: bytes, *, timeout_s: float) -> bytes:
        """Send a gossip payload to a member, and return its response.

        Raises `PeerError` if the call fails, and `ValueError` if the response is not bytes.
        """
        answer = await self._channel.call(name, _make_service_name(kind), payload, timeout_s=timeout_s)
        if not isinstance(answer, bytes):
            raise ValueError(f"{name} responded to {kind} with {type(answer).__name__}")
        return answer


def register_exchange_handlers(channel: PeerChannel, membership: Membership) -> None:
    """Register the handlers for all kinds of gossip exchange on the peer channel."""

    async def serve(kind: str, peer: str, payload: Any) -> bytes:
        return await membership.serve_exchange(peer, kind, payload)

    for kind in EXCHANGE_KINDS:
        channel.serve(_make_service_name(kind), partial(serve, kind))


def _make_service_name(kind: str) -> str:
    return f"swim.{kind}"

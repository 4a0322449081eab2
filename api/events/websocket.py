"""Streams cluster events over a WebSocket, as one ``{"type", "data", "id"}`` message per event.

There is no per-client queue: the next events are read from the history once the client has accepted the previous ones.
The socket closes with 1013 if a client is so slow that the node dropped its next events. A client that accepts nothing
at all hits the connection's send timeout (api/http/hypercorn_fixes).
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

import trio
from msgspec import Struct

from api.deps import ClusterView
from api.events.feed import EventFeed, EventItem
from api.events.frames import FrameCache, batch_frames
from api.http.leader_contact import compute_leader_check_delay_s, is_cut_off_from_leader
from api.http.responses import encode
from api.http.shutdown_signal import ShutdownSignal
from consensus.model.event import Event


class Socket(Protocol):
    """An accepted WebSocket."""

    async def send(self, data: str | bytes) -> None: ...
    async def receive(self) -> str | bytes: ...
    async def close(self, code: int, reason: str = ...) -> None: ...


class CloseReason(Struct, frozen=True):
    code: int
    reason: str


GOING_AWAY = CloseReason(1001, "the server is shutting down")
TOO_SLOW = CloseReason(
    1013, "too slow: events were dropped before you received them; read the resources again or resume"
)
SendRaw = Callable[[bytes], Awaitable[None]]
UNAUTHENTICATED = CloseReason(4401, "your credentials are no longer valid")
NO_LEADER = CloseReason(4503, "this node has no leader; resume at another node")


async def stream_events(
    socket: Socket,
    feed: EventFeed,
    closing: ShutdownSignal,
    cluster: ClusterView,
    *,
    heartbeat_s: float,
    still_allowed: Callable[[], bool],
    frames: FrameCache | None = None,
    send_raw: SendRaw | None = None,
) -> None:
    """Send events until the server stops or loses its leader, or the client is too slow or no longer authorized.

    `still_allowed` is called every `heartbeat_s` seconds. The server cancels this function when the client disconnects.
    If `frames` and `send_raw` (which writes encoded frames to the connection) are given, all clients share the encoded
    events, and several events are sent per write.
    """
    sender = _EventSender(socket, feed, frames, send_raw)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_discard_incoming, socket)
        reason = await _send(sender, feed, closing, cluster, heartbeat_s, still_allowed)
        await socket.close(reason.code, reason.reason)
        nursery.cancel_scope.cancel()


async def _discard_incoming(socket: Socket) -> None:
    """Read and discard the client's messages. Otherwise the client's pings would not be read either."""
    while True:
        await socket.receive()


class _EventSender:
    """Sends events as shared pre-encoded frames if the server supports that, and otherwise as single messages."""

    def __init__(self, socket: Socket, feed: EventFeed, frames: FrameCache | None, send_raw: SendRaw | None) -> None:
        self._socket = socket
        self._feed = feed
        self._frames = frames
        self._send_raw = send_raw

    async def send(self, ready: list[Event] | EventItem, closing: ShutdownSignal) -> None:
        """Send the events, stopping early if the server shuts down."""
        if self._frames is not None and self._send_raw is not None and not isinstance(ready, EventItem):
            frames, convert = self._frames, self._feed.to_event_item
            for data in batch_frames(frames.get_or_encode(event, convert) for event in ready):
                await self._send_raw(data)
                if closing.closed:
                    return
            return
        for item in [ready] if isinstance(ready, EventItem) else map(self._feed.to_event_item, ready):
            await self._socket.send(encode(item).decode())
            if closing.closed:
                return


async def _send(
    sender: _EventSender,
    feed: EventFeed,
    closing: ShutdownSignal,
    cluster: ClusterView,
    heartbeat_s: float,
    still_allowed: Callable[[], bool],
) -> CloseReason:
    checked_s = trio.current_time()
    while True:
        if is_cut_off_from_leader(cluster):
            return NO_LEADER
        was_live = feed.live
        ready = feed.take_raw_events()
        if was_live and isinstance(ready, EventItem):
            return TOO_SLOW
        if ready:
            await sender.send(ready, closing)
        else:
            with closing.wait_scope(min(heartbeat_s, compute_leader_check_delay_s(cluster))):
                await feed.wait_for_new_events()
        if closing.closed:
            return GOING_AWAY
        if trio.current_time() - checked_s >= heartbeat_s:
            checked_s = trio.current_time()
            if not still_allowed():
                return UNAUTHENTICATED

"""Streams cluster events to a client as Server-Sent Events (WHATWG HTML, 9.2).

The body is an iterator class and not an async generator, so that waiting for the next item may be cancelled.
"""

from collections.abc import Callable
from types import TracebackType

import trio

from api.deps import ClusterView
from api.events.feed import GAP, EventFeed, EventItem
from api.http.leader_contact import compute_leader_check_delay_s, is_cut_off_from_leader
from api.http.responses import encode
from api.http.shutdown_signal import ShutdownSignal


class EventStreamBody:
    """The response body of an event stream.

    The stream ends when the server shuts down or loses its leader, when the client is so slow that the node dropped
    events before sending them, or when the client's credentials become invalid. `still_allowed` is called every
    `heartbeat_s` seconds to check the credentials.
    """

    def __init__(
        self,
        feed: EventFeed,
        closing: ShutdownSignal,
        cluster: ClusterView,
        *,
        heartbeat_s: float,
        still_allowed: Callable[[], bool],
    ) -> None:
        self._feed = feed
        self._closing = closing
        self._cluster = cluster
        self._heartbeat_s = heartbeat_s
        self._still_allowed = still_allowed
        self._checked_s = trio.current_time()
        self._greeted = False
        self._last_words: bytes | None = None

    async def __aenter__(self) -> EventStreamBody:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        return None

    def __aiter__(self) -> EventStreamBody:
        return self

    async def __anext__(self) -> bytes:
        if self._last_words is not None:
            raise StopAsyncIteration
        if not self._greeted:
            # The first chunk sends the headers, and gives the client a position to resume from.
            self._greeted = True
            return self._encode_id_only_message()
        # Entries whose events are filtered out wake the loop, and must not postpone the heartbeat.
        heartbeat_at_s = trio.current_time() + self._heartbeat_s
        while True:
            if is_cut_off_from_leader(self._cluster):
                return self._end_with_comment("no leader")
            if trio.current_time() - self._checked_s >= self._heartbeat_s:
                self._checked_s = trio.current_time()
                if not self._still_allowed():
                    return self._end_with_comment("your credentials are no longer valid")
            was_live = self._feed.live
            ready = self._feed.take_client_events()
            if ready:
                if was_live and ready[0].type == GAP:
                    return self._end_with_comment("too slow")
                return b"".join(map(_encode_sse_event, ready))
            left_s = heartbeat_at_s - trio.current_time()
            if left_s <= 0:
                return b": heartbeat\n" + self._encode_id_only_message()
            with self._closing.wait_scope(min(left_s, compute_leader_check_delay_s(self._cluster))):
                await self._feed.wait_for_new_events()
            if self._closing.closed:
                return self._end_with_comment("going away")

    def _encode_id_only_message(self) -> bytes:
        """Return a message with only an ID. Browsers fire no event for it, but resume from it (WHATWG HTML, 9.2.6)."""
        return f"id: {self._feed.last_id}\n\n".encode()

    def _end_with_comment(self, reason: str) -> bytes:
        self._last_words = f": closed, {reason}; resume with Last-Event-ID\n\n".encode()
        return self._last_words


def _encode_sse_event(event: EventItem) -> bytes:
    return f"event: {event.sse_name}\nid: {event.id}\ndata: ".encode() + encode(event.data) + b"\n\n"

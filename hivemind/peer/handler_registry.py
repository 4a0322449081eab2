"""The registry of this node's RPC and stream handlers, which serve other nodes and this node itself."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import structlog

from hivemind.peer.messages import Claim, Refused
from hivemind.peer.stream import PeerStream
from runtime.peers.errors import PeerRefusal, PeerUnreachable

log = structlog.get_logger()

CallHandler = Callable[[str, Any], Awaitable[Any]]
StreamHandler = Callable[[str, Any, PeerStream], Awaitable[None]]
ClaimCheck = Callable[[str, Claim, str], Awaitable[Refused | None]]


class LinkReceiver(Protocol):
    """Receives the messages and state changes of links (one-way queues between nodes).

    The methods are called in the trio thread and must not raise.
    """

    def on_message(self, node_id: str, body: Any) -> None: ...
    def up(self, node_id: str) -> None: ...
    def down(self, node_id: str) -> None: ...
    def refused(self, node_id: str) -> None: ...


class HandlerRegistry:
    """The registered handlers and hooks of the peer channel."""

    def __init__(self) -> None:
        self._calls: dict[str, CallHandler] = {}
        self._streams: dict[str, StreamHandler] = {}
        self.join: CallHandler | None = None
        self.vouch: CallHandler | None = None
        self.receiver: LinkReceiver | None = None
        self.wait_for_index: Callable[[int], Awaitable[None]] | None = None
        self.contact: Callable[[str], None] = lambda node_id: None
        self.why_removed: Callable[[str], str | None] = lambda node_id: None
        self.check_claim: ClaimCheck | None = None
        self.duplicate_found: Callable[[str, str], None] = lambda node_id, fact: None

    def add_call_handler(self, service: str, handler: CallHandler) -> None:
        if service in self._calls:
            raise ValueError(f"the service {service} is registered twice")
        self._calls[service] = handler

    def add_stream_handler(self, service: str, handler: StreamHandler) -> None:
        if service in self._streams:
            raise ValueError(f"the stream service {service} is registered twice")
        self._streams[service] = handler

    def has_stream_handler(self, service: str) -> bool:
        return service in self._streams

    async def _wait_for_caller_log_index(self, index: int) -> None:
        if index and self.wait_for_index is not None:
            await self.wait_for_index(index)

    def get_unauthenticated_handler(self, service: str) -> CallHandler | None:
        """Return the handler of a service that unauthenticated peers may call, or None."""
        return {"join": self.join, "vouch": self.vouch}.get(service)

    async def call(self, peer: str, service: str, body: Any, index: int = 0) -> Any:
        """Run a service's handler, and return its result. Raises `PeerRefusal`.

        A bug in the handler is logged, and reported with the code `internal`.
        """
        handler = self._calls.get(service)
        if handler is None:
            raise unknown_service(service)
        await self._wait_for_caller_log_index(index)
        return await run_handler_converting_errors(handler, peer, service, body)

    async def stream(self, peer: str, service: str, request: Any, stream: PeerStream, index: int = 0) -> None:
        """Run a stream handler. Raises `PeerRefusal`, with the code `internal` for a bug in the handler.

        A `PeerUnreachable` for `peer` is not treated as a bug, because it only means that the peer closed the stream.
        """
        handler = self._streams.get(service)
        if handler is None:
            raise unknown_service(service)
        await self._wait_for_caller_log_index(index)
        try:
            await handler(peer, request, stream)
        except PeerRefusal:
            raise
        except PeerUnreachable as error:
            if error.node_id != peer:
                raise _log_internal_error(peer, service, error) from error
            log.debug("peer_stream_left", peer=peer, service=service, reason=error.reason)
        except Exception as error:
            raise _log_internal_error(peer, service, error) from error


async def run_handler_converting_errors(handler: CallHandler, peer: str, service: str, body: Any) -> Any:
    """Call a handler and return its result. Log any unexpected exception, and convert it to `PeerRefusal`."""
    try:
        return await handler(peer, body)
    except PeerRefusal:
        raise
    except Exception as error:
        raise _log_internal_error(peer, service, error) from error


def unknown_service(service: str) -> PeerRefusal:
    return PeerRefusal("unknown_service", f"there is no service {service}")


def _log_internal_error(peer: str, service: str, error: Exception) -> PeerRefusal:
    log.error("peer_handler_failed", peer=peer, service=service, exc_info=error)
    return PeerRefusal("internal", f"{service} failed with {type(error).__name__}; see its node's log for details")

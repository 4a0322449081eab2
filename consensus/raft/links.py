"""The Protocols that the replicated log depends on: links to other nodes, and the state machine."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Any, Protocol


class LinkReceiver(Protocol):
    """Receives the events of links. Its methods are synchronous, run in the trio thread, and never raise."""

    def message(self, node_id: str, body: Any) -> None: ...

    def up(self, node_id: str) -> None:
        """The outgoing link to `node_id` works."""

    def down(self, node_id: str) -> None:
        """The link has ended. That says nothing about the node, because a firewall may have reset the connection."""

    def refused(self, node_id: str) -> None:
        """The node's port was closed when the link was redialled. Called at most once after each `down`."""


class RaftLinks(Protocol):
    """One-way links to other nodes, which reconnect by themselves. A link keeps the order of messages, but may lose
    some."""

    def connect(self, node_id: str) -> None:
        """Keep an outgoing link to `node_id` until `disconnect`."""

    def disconnect(self, node_id: str) -> None: ...

    def send(self, node_id: str, body: Any) -> bool:
        """Queue `body`, which has plain msgpack types, without blocking. False if there is no link or its queue is
        full."""

    def listen(self, receiver: LinkReceiver) -> None: ...


class StateMachine(Protocol):
    """The replicated state that the log's entries change."""

    def apply_in_steps(self, index: int, entry: bytes) -> Generator[None, None, Any]:
        """Apply one entry. Must be deterministic, without a clock or random numbers, and must not raise.

        The state must change in the last step, because another state may replace it in between.
        """

    def image(self) -> Callable[[], Iterable[bytes]]:
        """Freeze the state, quickly, in the event loop. The returned function encodes it in pieces in a worker thread.

        Encoding a piece should take well under a millisecond, because it blocks the event loop. The returned function
        may raise ValueError if the state is damaged.
        """

    def load(self, data: memoryview) -> Callable[[], Iterable[object]]:
        """Decode an encoded state in a worker thread. The returned function replaces the state, in the event loop.

        That function must be quick. It returns the replaced state in pieces, because freeing a large state at once
        would block the event loop.

        Raises:
            ValueError: this version cannot read the encoded state.
        """

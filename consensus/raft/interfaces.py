"""Interfaces that users of the Raft package implement: network links and the state machine."""

from collections.abc import Callable, Generator, Iterable
from typing import Any, Protocol


class LinkReceiver(Protocol):
    """Receives messages and link events. Its methods are synchronous, run in the trio thread, and never raise."""

    def on_message(self, node_id: str, body: Any) -> None: ...

    def up(self, node_id: str) -> None:
        """Record that the outgoing link to `node_id` is established."""

    def down(self, node_id: str) -> None:
        """Record that the link is lost. The node may still be up: a firewall may have reset the connection."""

    def refused(self, node_id: str) -> None:
        """Record that reconnecting found the node's port closed. Called at most once after each `down`."""


class RaftLinks(Protocol):
    """One-way links to other nodes that reconnect automatically. Messages stay in order, but may be lost."""

    def connect(self, node_id: str) -> None:
        """Maintain an outgoing link to `node_id` until `disconnect` is called."""

    def disconnect(self, node_id: str) -> None: ...

    def send(self, node_id: str, body: Any) -> bool:
        """Queue a message of plain msgpack types without blocking. Return False if the link is down or full."""

    def list_incoming_links(self) -> set[str]:
        """Return the nodes that have an open link to this node."""

    def close_incoming_link(self, node_id: str) -> None:
        """Close the node's link to this node. It has to pass the handshake again."""

    def is_removed(self, node_id: str) -> bool:
        """Return whether the node was removed from the cluster. Its links may still be open."""

    def listen(self, receiver: LinkReceiver) -> None: ...


class StateMachine(Protocol):
    """The replicated state machine to which committed entries are applied."""

    def apply_in_steps(self, index: int, entry: bytes) -> Generator[None, None, Any]:
        """Apply one entry, as a generator that yields between steps.

        It must be deterministic (no clock or random numbers) and must not raise. It may change the state only in its
        last step, because a snapshot may replace the state between steps.
        """

    def image(self) -> Callable[[], Iterable[bytes]]:
        """Capture the state for a snapshot, and return a function that encodes it in chunks.

        This method runs in the event loop and must be quick. The returned function runs in a worker thread, and may
        raise `ValueError` if the state is corrupt. Encoding one chunk should take well under a millisecond, because
        holding the GIL blocks the event loop.
        """

    def load(self, data: memoryview) -> Callable[[], Iterable[object]]:
        """Decode a snapshot in a worker thread, and return a function that installs it in the event loop.

        That function must be quick. It returns the old state in chunks to be freed gradually, because freeing a large
        state at once would block the event loop.

        Raises:
            ValueError: this version cannot read the encoded state.
        """

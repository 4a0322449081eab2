"""The exports of all nodes: their states, asked over the peer channel."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from api.interfaces.exports import ExportName, ExportStatus
from consensus.model.alert_receiver import AlertReceiver
from runtime.peers.nodes import NOTHING, Nodes, Service

STATUS = Service("export.status", NOTHING, list[ExportStatus], timeout_s=5.0, envelope="")
TEST_RECEIVER = Service("export.test_receiver", AlertReceiver, str, timeout_s=40.0, envelope="")
"""Its timeout is longer than any receiver may take."""


class Export(Protocol):
    def status(self) -> ExportStatus: ...


class Sender(Export, Protocol):
    """An export that sends items itself."""

    async def test(self) -> str:
        """Send an item now. Returns why the target did not take it; "" if it did."""
        ...


class Exports:
    """The exports of all nodes.

    Args:
        listeners: the exports of this node that others read.
        senders: those that send, by name.
        test_receiver: sends a test message to a receiver of alerts, and returns why that did not take it, or "".
        leader: returns the id of the leader, which sends the alerts; None if there is none.
    """

    def __init__(
        self,
        nodes: Nodes,
        listeners: Sequence[Export],
        senders: Mapping[ExportName, Sender],
        test_receiver: Callable[[AlertReceiver], Awaitable[str]],
        *,
        leader: Callable[[], str | None],
    ) -> None:
        self._nodes = nodes
        self._local = [*listeners, *senders.values()]
        self._senders = senders
        self._leader = leader
        nodes.serve(STATUS, self._serve_status)
        nodes.serve(TEST_RECEIVER, test_receiver)

    def here(self) -> list[ExportStatus]:
        """The exports of this node."""
        return [export.status() for export in self._local]

    async def status(self, node_id: str) -> list[ExportStatus]:
        """Return the exports of a node. Raises GatewayError."""
        return await self._nodes.call(node_id, STATUS, None)

    async def test(self, name: ExportName) -> str:
        """Send an item from this node. Returns why the target did not take it; "" if it did."""
        return await self._senders[name].test()

    async def test_receiver(self, receiver: AlertReceiver) -> str:
        """Send a test message from the leader. Returns why the receiver did not take it; "" if it did.

        Raises GatewayError.
        """
        return await self._nodes.call(self._leader() or self._nodes.node_id, TEST_RECEIVER, receiver)

    async def _serve_status(self, request: None) -> list[ExportStatus]:
        return self.here()

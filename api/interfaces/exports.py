"""The interface to the exports of all nodes; `hivemind/observability` implements it."""

from __future__ import annotations

from typing import Protocol

from consensus.model.alert_receiver import AlertReceiver
from consensus.model.export import ExportName, ExportStatus


class ExportGateway(Protocol):
    async def status(self, node_id: str) -> list[ExportStatus]:
        """Return the exports of a node. Raises GatewayErrors."""
        ...

    async def test(self, name: ExportName) -> str:
        """Send an item from this node. Returns why the target did not take it; "" if it did."""
        ...

    async def test_receiver(self, receiver: AlertReceiver) -> str:
        """Send a test message from the leader. Returns why the receiver did not take it; "" if it did.

        Raises GatewayErrors.
        """
        ...

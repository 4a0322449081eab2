"""The interface to the exports of all nodes; `hivemind/observability` implements it."""

from __future__ import annotations

from typing import Literal, Protocol

from msgspec import Struct

from consensus.model.alert_receiver import AlertReceiver

ExportName = Literal["metrics", "tracing", "logging", "alerts"]
ExportState = Literal["off", "working", "failing"]


class ExportStatus(Struct, frozen=True, kw_only=True):
    """The state of an export on one node.

    Attributes:
        message: the reason if it fails, otherwise details.
        sent: how many items the other system has taken since the daemon started.
        dropped: how many were lost because it was away for too long, or because it refused them.
    """

    name: ExportName
    state: ExportState
    message: str = ""
    sent: int = 0
    dropped: int = 0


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

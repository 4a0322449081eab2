"""The API's interface to the exports of metrics, traces, logs and alerts to external systems.

`hivemind/exports` implements it.
"""

from typing import Literal, Protocol

from msgspec import Struct

from consensus.model.alert_receiver import AlertReceiver

ExportName = Literal["metrics", "tracing", "logging", "alerts"]
ExportState = Literal["off", "working", "failing"]


class ExportStatus(Struct, frozen=True, kw_only=True):
    """The status of one export on one node.

    Attributes:
        message: the reason if the export is failing, and otherwise details.
        sent: the number of items that the target has accepted since the daemon started.
        dropped: the number of items lost because the target was unreachable for too long, or rejected them.
    """

    name: ExportName
    state: ExportState
    message: str = ""
    sent: int = 0
    dropped: int = 0


class ExportGateway(Protocol):
    async def status(self, node_id: str) -> list[ExportStatus]:
        """Return the status of each export on a node. Raises GatewayErrors."""
        ...

    async def check_metrics_port(self, node_id: str, port: int) -> str:
        """Return why a node cannot serve its metrics on `port`, or else "". Raises GatewayErrors."""
        ...

    async def test(self, name: ExportName) -> str:
        """Send a test item from this node. Returns the reason if the target did not accept it, or else ""."""
        ...

    async def test_receiver(self, receiver: AlertReceiver) -> str:
        """Send a test alert from the leader. Returns the reason if the receiver did not accept it, or else "".

        Raises GatewayErrors.
        """
        ...

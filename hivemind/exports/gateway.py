"""Query and test the metrics, log and trace exports of any node, over the peer channel."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from api.interfaces.exports import ExportName, ExportStatus
from consensus.model.alert_receiver import AlertReceiver
from runtime.peers.rpc import NOTHING, NodeRpc, Service

STATUS = Service("export.status", NOTHING, list[ExportStatus], timeout_s=5.0, envelope="")
CHECK_PORT = Service("export.check_port", int, str, timeout_s=5.0, envelope="")
TEST_RECEIVER = Service("export.test_receiver", AlertReceiver, str, timeout_s=40.0, envelope="")
"""The peer service that tests an alert receiver. Its timeout is longer than that of any receiver."""


class Export(Protocol):
    def status(self) -> ExportStatus: ...


class PushExport(Export, Protocol):
    """An export that pushes items to a target, as opposed to being scraped."""

    async def send_test_item(self) -> str:
        """Send a test item now. Return the error message, or "" if the target accepted it."""
        ...


class ExportsGateway:
    """Gives the API access to the exports of all nodes.

    Args:
        listeners: this node's pull-based exports, such as the metrics port.
        senders: this node's push-based exports, by name.
        test_receiver: sends a test message to an alert receiver, and returns the error message or "".
        check_port: returns why this node cannot serve its metrics on a port, or "".
        leader: returns the ID of the leader, which sends the alerts, or None if there is no leader.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        listeners: Sequence[Export],
        senders: Mapping[ExportName, PushExport],
        test_receiver: Callable[[AlertReceiver], Awaitable[str]],
        *,
        check_port: Callable[[int], Awaitable[str]],
        leader: Callable[[], str | None],
    ) -> None:
        self._nodes = nodes
        self._local = [*listeners, *senders.values()]
        self._senders = senders
        self._leader = leader
        nodes.serve(STATUS, self._serve_status)
        nodes.serve(CHECK_PORT, check_port)
        nodes.serve(TEST_RECEIVER, test_receiver)

    def list_local_statuses(self) -> list[ExportStatus]:
        """Return the status of each of this node's exports."""
        return [export.status() for export in self._local]

    async def status(self, node_id: str) -> list[ExportStatus]:
        """Return the status of each export on the given node. Raises GatewayError."""
        return await self._nodes.call(node_id, STATUS, None)

    async def check_metrics_port(self, node_id: str, port: int) -> str:
        """Return why the given node cannot serve its metrics on `port`, or "". Raises GatewayError."""
        return await self._nodes.call(node_id, CHECK_PORT, port)

    async def test(self, name: ExportName) -> str:
        """Send a test item from this node. Return the error message, or "" if the target accepted it."""
        return await self._senders[name].send_test_item()

    async def test_receiver(self, receiver: AlertReceiver) -> str:
        """Send a test alert from the leader. Return the error message, or "" if the receiver accepted it.

        Raises GatewayError.
        """
        return await self._nodes.call(self._leader() or self._nodes.node_id, TEST_RECEIVER, receiver)

    async def _serve_status(self, request: None) -> list[ExportStatus]:
        return self.list_local_statuses()

"""Tests the check that some node can scan images."""

from unittest.mock import AsyncMock, Mock

import pytest

from consensus.model.node import NodeStatus
from runtime.container_access import ScannerMissing
from runtime.scanning.node_scanner import ScanCapability
from runtime.scanning.scan_dispatch import ScanGateway


async def test_a_scanner_on_any_node_is_enough() -> None:
    nodes = Mock(node_id="a", call=AsyncMock(return_value=ScanCapability(False, "no database", "")))
    local, fsm = Mock(cannot_scan_reason=""), Mock()
    fsm.state.nodes = {"b": Mock(id="b", status=NodeStatus.READY)}
    gateway = ScanGateway(nodes, local, fsm)
    await gateway.require_scanner("web:1", "default")
    nodes.call.assert_not_called()

    local.cannot_scan_reason = "no Trivy"
    with pytest.raises(ScannerMissing, match="no node can scan images: no Trivy; no database"):
        await gateway.require_scanner("web:1", "default")
    nodes.call.return_value = ScanCapability(True, "", "")
    await gateway.require_scanner("web:1", "default")

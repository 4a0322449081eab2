"""Report this node's overlay status to the cluster whenever it changes."""

from msgspec.structs import replace

from consensus.commands import ReportOverlay
from consensus.log.feature_levels import ROUTED_ACCESS
from consensus.model.node import Node
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.network.overlay.driver import OverlayController
from runtime.node.node_record_reporter import NodeRecordReporter


def make_overlay_reporter(
    node_id: str, boot_id: str, fsm: StateMachine, proposer: Proposer, overlay: OverlayController
) -> NodeRecordReporter:
    def due(node: Node) -> ReportOverlay | None:
        report = overlay.report
        if report is not None and fsm.state.feature_level < ROUTED_ACCESS:
            report = replace(report, has_open_routing=False)
        if report is None or node.overlay == report:
            return None
        return ReportOverlay(node_id=node_id, boot_id=boot_id, report=report)

    return NodeRecordReporter(node_id, boot_id, fsm, proposer, due=due, changed=overlay.wait_for_next_report)

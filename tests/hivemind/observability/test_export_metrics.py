"""Exports in the metrics."""

from __future__ import annotations

from api.interfaces.exports import ExportStatus
from hivemind.observability.export_metrics import collect_export_metrics
from hivemind.observability.metrics import Metrics


def test_exports_that_are_off_are_left_out() -> None:
    statuses = [
        ExportStatus(name="logging", state="failing", sent=7, dropped=2),
        ExportStatus(name="alerts", state="working", sent=1),
        ExportStatus(name="tracing", state="off"),
    ]
    figures = Metrics()
    figures.add("health", collect_export_metrics(lambda: statuses))
    lines = figures.render(["health"]).decode().splitlines()
    assert [line for line in lines if not line.startswith("#")] == [
        'hivemind_export_failing{export="logging"} 1.0',
        'hivemind_export_failing{export="alerts"} 0.0',
        'hivemind_export_sent_total{export="logging"} 7.0',
        'hivemind_export_sent_total{export="alerts"} 1.0',
        'hivemind_export_dropped_total{export="logging"} 2.0',
        'hivemind_export_dropped_total{export="alerts"} 0.0',
    ]

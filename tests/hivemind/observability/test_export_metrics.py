"""Tests the metrics about observability exports."""

from api.interfaces.exports import ExportStatus
from hivemind.observability.export_metrics import make_export_metrics_source
from hivemind.observability.metrics import MetricsRegistry


def test_disabled_exports_are_omitted() -> None:
    statuses = [
        ExportStatus(name="logging", state="failing", sent=7, dropped=2),
        ExportStatus(name="alerts", state="working", sent=1),
        ExportStatus(name="tracing", state="off"),
    ]
    figures = MetricsRegistry()
    figures.add("health", make_export_metrics_source(lambda: statuses))
    lines = figures.render(["health"]).decode().splitlines()
    assert [line for line in lines if not line.startswith("#")] == [
        'hivemind_export_failing{export="logging"} 1.0',
        'hivemind_export_failing{export="alerts"} 0.0',
        'hivemind_export_sent_total{export="logging"} 7.0',
        'hivemind_export_sent_total{export="alerts"} 1.0',
        'hivemind_export_dropped_total{export="logging"} 2.0',
        'hivemind_export_dropped_total{export="alerts"} 0.0',
    ]

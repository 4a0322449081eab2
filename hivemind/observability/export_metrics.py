"""Prometheus metrics for this node's exports of logs, traces and metrics to other systems."""

from collections.abc import Callable, Iterable, Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from api.interfaces.exports import ExportStatus
from hivemind.observability.metrics import Source


def make_export_metrics_source(statuses: Callable[[], Iterable[ExportStatus]]) -> Source:
    """Return a metrics source for the status of each export. Disabled exports are omitted."""

    def collect() -> Iterator[Metric]:
        failing = GaugeMetricFamily("hivemind_export_failing", "1 if an export is failing", labels=["export"])
        sent = CounterMetricFamily("hivemind_export_sent", "Items accepted by export targets", labels=["export"])
        dropped = CounterMetricFamily("hivemind_export_dropped", "Items that were lost", labels=["export"])
        for status in statuses():
            if status.state != "off":
                failing.add_metric([status.name], status.state == "failing")
                sent.add_metric([status.name], status.sent)
                dropped.add_metric([status.name], status.dropped)
        yield from (failing, sent, dropped)

    return collect

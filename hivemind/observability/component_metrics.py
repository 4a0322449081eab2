"""Prometheus metrics for the daemon's supervised components."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from hivemind.observability.metrics import Source
from runtime.supervision.failures import FailureTracker


def make_component_metrics_source(failures: FailureTracker) -> Source:
    """Return a metrics source for each component's error count and its number of currently failing subtasks."""

    def collect() -> Iterator[Metric]:
        failing = GaugeMetricFamily("hivemind_part_failing", "Units of a component that are failing", labels=["part"])
        errors = CounterMetricFamily("hivemind_part_errors", "Unexpected errors in a component", labels=["part"])
        current = failures.list_current()
        for part, count in sorted(failures.counts.items()):
            failing.add_metric([part], len(current.get(part, ())))
            errors.add_metric([part], count)
        yield failing
        yield errors

    return collect

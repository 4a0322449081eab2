"""Prometheus metrics for this node's mirrors of other nodes' volumes."""

from collections.abc import Callable, Iterable, Iterator

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from consensus.model.namespace import DEFAULT, split, strip_namespace
from hivemind.observability.metrics import Source


def make_mirror_lag_metrics_source(list_lags: Callable[[], Iterable[tuple[str, float]]]) -> Source:
    """Return a metrics source for replication lag. `list_lags` returns (volume name, lag in seconds) pairs."""

    def collect() -> Iterator[Metric]:
        lags = GaugeMetricFamily(
            "hivemind_volume_copy_lag_seconds",
            "Age of the data in this node's replica of a volume",
            labels=["namespace", "volume"],
        )
        for volume, lag_s in list_lags():
            lags.add_metric([split(volume)[0] or DEFAULT, strip_namespace(volume)], lag_s)
        yield lags

    return collect

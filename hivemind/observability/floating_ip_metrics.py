"""Prometheus metrics for floating IP addresses on LANs."""

from collections.abc import Callable, Iterable, Iterator

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from hivemind.observability.metrics import Source


def make_floating_ip_metrics_source(list_held: Callable[[], Iterable[tuple[str, bool]]]) -> Source:
    """Return a metrics source that shows which floating addresses this node holds.

    `list_held` returns (address, whether it is held) for each address that this node is a candidate for.
    """

    def collect() -> Iterator[Metric]:
        held = GaugeMetricFamily(
            "hivemind_floating_address_held", "Whether this node holds a floating address", labels=["address"]
        )
        for address, is_held in list_held():
            held.add_metric([address], int(is_held))
        yield held

    return collect

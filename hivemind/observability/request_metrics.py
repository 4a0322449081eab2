"""Prometheus metrics for the HTTP requests to app domains that this node has served."""

from collections.abc import Callable, Iterator, Mapping

from prometheus_client.core import CounterMetricFamily
from prometheus_client.metrics_core import Metric

from hivemind.observability.metrics import Source
from runtime.proxy.request_metrics import STATUS_CLASSES, RequestCounts


def make_request_metrics_source(totals: Callable[[], Mapping[tuple[str, str], RequestCounts]]) -> Source:
    """Return a metrics source for the request totals by namespace and app, which are at most 15 s old."""

    def collect() -> Iterator[Metric]:
        labels = ("app", "namespace")
        answered = CounterMetricFamily(
            "hivemind_app_requests",
            "HTTP requests to domains of the app, by class of the status",
            labels=(*labels, "code"),
        )
        response = CounterMetricFamily("hivemind_app_response_seconds", "Response time of requests", labels=labels)
        received = CounterMetricFamily("hivemind_app_received_bytes", "Bytes from HTTP clients", labels=labels)
        sent = CounterMetricFamily("hivemind_app_sent_bytes", "Bytes to HTTP clients", labels=labels)
        for (namespace, app), total in totals().items():
            for code, count in zip(STATUS_CLASSES, total.answers, strict=True):
                answered.add_metric((app, namespace, code), count)
            response.add_metric((app, namespace), total.response_s)
            received.add_metric((app, namespace), total.received_bytes)
            sent.add_metric((app, namespace), total.sent_bytes)
        yield from (answered, response, received, sent)

    return collect

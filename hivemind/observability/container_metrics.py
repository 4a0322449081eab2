"""Prometheus metrics for the resource usage of each container on this node, taken from its usage history."""

from collections.abc import Callable, Iterator, Mapping

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from consensus.model.namespace import strip_namespace
from hivemind.observability.metrics import Source
from runtime.usage_history.sampler import ReplicaUsage

_LABELS = ("container", "app", "namespace")


def make_usage_metrics_source(newest: Callable[[], Mapping[str, ReplicaUsage]]) -> Source:
    """Return a metrics source for the latest usage sample, which is at most 15 s old."""

    def collect() -> Iterator[Metric]:
        cpu = CounterMetricFamily("hivemind_container_cpu_seconds", "CPU time used since the start", labels=_LABELS)
        memory = GaugeMetricFamily("hivemind_container_memory_bytes", "Memory in use, without caches", labels=_LABELS)
        received = CounterMetricFamily("hivemind_container_received_bytes", "Bytes received", labels=_LABELS)
        sent = CounterMetricFamily("hivemind_container_sent_bytes", "Bytes sent", labels=_LABELS)
        accepted = CounterMetricFamily("hivemind_container_connections", "TCP connections accepted", labels=_LABELS)
        for container_id, replica in newest().items():
            used, labels = replica.used, (container_id, strip_namespace(replica.owner.app), replica.owner.namespace)
            cpu.add_metric(labels, used.cpu_s)
            memory.add_metric(labels, used.memory_bytes)
            for metric, value in (
                (received, used.received_bytes),
                (sent, used.sent_bytes),
                (accepted, used.connections),
            ):
                if value is not None:
                    metric.add_metric(labels, value)
        yield from (cpu, memory, received, sent, accepted)

    return collect

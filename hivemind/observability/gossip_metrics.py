"""Prometheus metrics for the gossip membership protocol."""

from collections.abc import Callable, Iterator
from itertools import accumulate

from prometheus_client.core import GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric

from hivemind.observability.metrics import Source, make_counter, make_gauge
from membership import Health

_TOTALS = {
    "probes": "Members probed",
    "failed_probes": "Probes without a response",
    "fallback_acks": "Probes that were answered only over a stream",
    "suspicions": "Other members that this one suspected",
    "suspicions_refuted": "Suspected members that refuted the suspicion",
    "refutations": "Suspicions of this member that it refuted",
    "conflicts": "Members that used the name of another",
    "packets_sent": "Packets sent",
    "packets_received": "Packets received",
    "packets_rejected": "Packets that could not be decrypted or decoded",
    "packets_dropped": "Packets lost because the queue was full or the network refused them",
    "bytes_sent": "Encrypted bytes sent",
    "bytes_received": "Encrypted bytes received",
}
_QUEUES = ("news", "events", "vitals")


def make_gossip_metrics_source(health: Callable[[], Health]) -> Source:
    """Return a metrics source for gossip. `health` returns this member's counters."""

    def collect() -> Iterator[Metric]:
        figures = health()
        members = GaugeMetricFamily("hivemind_gossip_members", "Members by state", labels=["state"])
        for state in ("alive", "suspect", "dead", "left"):
            members.add_metric([state], getattr(figures, f"members_{state}"))
        yield members
        about = "Local health multiplier: 0 is healthy (Lifeguard)"
        yield make_gauge("gossip_awareness_score", about, figures.awareness_score)
        for name, text in _TOTALS.items():
            yield make_counter(f"gossip_{name}", text, getattr(figures, name))
        queued = GaugeMetricFamily("hivemind_gossip_queued", "Messages that wait to be sent", labels=["queue"])
        for queue in _QUEUES:
            queued.add_metric([queue], getattr(figures, f"{queue}_queued"))
        yield queued
        rtt = HistogramMetricFamily("hivemind_gossip_rtt_seconds", "Round trips to probed members")
        bounds = [*map(str, figures.rtt_bounds_s), "+Inf"]
        rtt.add_metric([], list(zip(bounds, accumulate(figures.rtt_counts), strict=True)), figures.rtt_sum_s)
        yield rtt

    return collect

"""Tests the DNS resolver's counters in Prometheus format."""

from hivemind.observability.dns_metrics import make_dns_metrics_source
from hivemind.observability.metrics import MetricsRegistry
from runtime.network.dns.server import DnsCounters


def test_counters_are_refreshed_and_response_codes_are_named() -> None:
    counters, metrics = DnsCounters(), MetricsRegistry()
    metrics.add("network", make_dns_metrics_source(counters))
    counters.queries, counters.hits, counters.answers[3], counters.answers[5] = 7, 4, 2, 1
    lines = metrics.render().decode().splitlines()
    assert {"hivemind_dns_queries_total 7.0", "hivemind_dns_cache_hits_total 4.0"} <= set(lines)
    answers = {line.partition("{")[2] for line in lines if line.startswith("hivemind_dns_answers_total{")}
    assert answers == {'code="NOERROR"} 0.0', 'code="SERVFAIL"} 0.0', 'code="NXDOMAIN"} 2.0', 'code="REFUSED"} 1.0'}

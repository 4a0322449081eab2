"""Prometheus metrics for this node's DNS resolver."""

from collections.abc import Iterator

import dns.rcode
from prometheus_client.core import CounterMetricFamily
from prometheus_client.metrics_core import Metric

from hivemind.observability.metrics import Source, make_counter
from runtime.network.dns.server import DnsCounters


def make_dns_metrics_source(counters: DnsCounters) -> Source:
    """Return a metrics source that reads the resolver's `counters` on every scrape."""

    def collect() -> Iterator[Metric]:
        yield make_counter("dns_queries", "Queries received by this node's resolver", counters.queries)
        yield make_counter("dns_cache_hits", "Queries answered from the cache", counters.hits)
        yield make_counter("dns_forwarded", "Queries forwarded to the machine's own resolvers", counters.forwarded)
        yield make_counter("dns_upstream_errors", "Queries that no upstream resolver answered", counters.unanswered)
        yield make_counter(
            "dns_refused", "Queries refused because they came from outside the overlay", counters.refused
        )
        answers = CounterMetricFamily("hivemind_dns_answers", "Answers by their code", labels=["code"])
        for code, count in enumerate(counters.answers):
            if count or code in (dns.rcode.NOERROR, dns.rcode.SERVFAIL, dns.rcode.NXDOMAIN):
                answers.add_metric([dns.rcode.to_text(dns.rcode.Rcode(code))], count)
        yield answers

    return collect

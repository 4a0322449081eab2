"""Tests detection of persistently failing routes, over simulated hours of traffic."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from runtime.proxy.prober import TIMEOUT_S
from runtime.proxy.route_health import BUCKET_S, RECHECK_S, ProbeResult, RouteHealthTracker


def simulate_traffic(duration_s, *, rate, of_visitors, of_probe, seed=0):
    """Yield the time and the verdict each second. `of_visitors` is their share of errors by the second."""
    rng, watch, probe, probed_s = random.Random(seed), RouteHealthTracker(), None, 0
    for now_s in range(duration_s):
        if ends_bucket := now_s % BUCKET_S == 0:
            times_s = [now_s - rng.random() * BUCKET_S for _ in range(int(rate * BUCKET_S + rng.random()))]
            errors = sum(rng.random() < of_visitors(at_s) for at_s in times_s)
            watch.record_responses(len(times_s), errors, ends_bucket=True)
        is_suspect = watch.verdict is not None and not watch.verdict.is_lasting
        if probe is None and (ends_bucket or (is_suspect and now_s - probed_s >= RECHECK_S)):
            probed_s, (status, took_s) = now_s, of_probe(now_s, rng)
            probe = ProbeResult(status, now_s, now_s + took_s)
        if probe is not None and probe.ended_s < now_s + 1:
            watch.record_probe(probe)
            probe = None
        yield now_s, watch.verdict


def list_persistent_failures(verdicts):
    return [at_s for at_s, verdict in verdicts if verdict is not None and verdict.is_lasting]


@pytest.mark.slow
@settings(max_examples=30)
@given(st.sampled_from([0, 0.02, 0.2, 1, 20]), st.integers(0, 10_000), st.integers(100, 3000))
def test_an_hour_with_one_percent_of_errors_and_a_fail_over_raises_no_alert(rate, seed, outage_s):
    def share(at_s):
        return 1.0 if outage_s <= at_s < outage_s + 18 else 0.01

    def of_probe(at_s, rng):
        return 500 if rng.random() < share(at_s) else 200, 0.01

    assert (
        list_persistent_failures(simulate_traffic(3600, rate=rate, of_visitors=share, of_probe=of_probe, seed=seed))
        == []
    )


def test_a_crawler_at_a_broken_link_of_a_quiet_site_raises_no_alert():
    assert (
        list_persistent_failures(
            simulate_traffic(3600, rate=0.05, of_visitors=lambda _: 1.0, of_probe=lambda *_: (200, 0.01))
        )
        == []
    )


@pytest.mark.parametrize(
    ("rate", "share", "answer"),
    [
        pytest.param(0, 1.0, (502, 0.01), id="no visitors"),
        pytest.param(5, 1.0, (500, 0.01), id="all fail"),
        pytest.param(5, 0.5, (200, 0.01), id="another path fails"),
        pytest.param(50, 0.05, (500, 0.01), id="the front page fails among static files"),
        pytest.param(1, 0.0, (200, 6.0), id="slow"),
        pytest.param(0, 0.0, (0, TIMEOUT_S), id="no answer"),
    ],
)
@pytest.mark.parametrize("broken_s", range(100, 120, 3))
def test_an_outage_is_detected_within_a_minute_and_resolves_after_the_repair(rate, share, answer, broken_s):
    def is_broken(at_s):
        return broken_s <= at_s < 400

    verdicts = list(
        simulate_traffic(
            600,
            rate=rate,
            of_visitors=lambda at_s: share * is_broken(at_s),
            of_probe=lambda at_s, _: answer if is_broken(at_s) else (200, 0.01),
        )
    )
    lasting = list_persistent_failures(verdicts)
    assert (lasting[0] - broken_s < 55, 399 <= lasting[-1] <= 430) == (True, True), lasting
    # Each change of the words would be an entry of the log.
    assert len({verdict for at_s, verdict in verdicts if lasting[0] + BUCKET_S < at_s < 390}) == 1

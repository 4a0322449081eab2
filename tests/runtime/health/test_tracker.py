"""Tests health tracking with Docker's HEALTHCHECK semantics (Dockerfile reference) and load balancer thresholds."""

import pytest

from consensus.model.task import Health
from runtime.health.probe_plan import ProbeRules
from runtime.health.tracker import FIRST_PROBE_S, START_INTERVAL_S, HealthTracker

CHECK = ProbeRules(interval_s=30.0, timeout_s=5.0, unhealthy_threshold=3, start_period_s=60.0)


def _record_failure(tracker: HealthTracker, now_s: float) -> Health:
    return tracker.record_probe_result(passed=False, now_s=now_s)


def test_one_pass_is_healthy_and_reaching_retries_is_unhealthy() -> None:
    tracker = HealthTracker(CHECK, started_at_s=0.0)
    assert tracker.health is Health.STARTING
    assert tracker.record_probe_result(passed=True, now_s=1.0) is Health.HEALTHY
    assert [_record_failure(tracker, now_s) for now_s in (2.0, 3.0, 4.0)] == [
        Health.DEGRADED,
        Health.DEGRADED,
        Health.UNHEALTHY,
    ]
    assert tracker.record_probe_result(passed=True, now_s=5.0) is Health.HEALTHY
    assert tracker.consecutive_failures == 0


def test_failures_in_the_start_period_do_not_count() -> None:
    tracker = HealthTracker(CHECK, started_at_s=100.0)
    assert {_record_failure(tracker, 100.0 + n) for n in range(60)} == {Health.STARTING}
    assert [_record_failure(tracker, 160.0 + n) for n in range(3)][-1] is Health.UNHEALTHY


def test_the_first_probe_is_early_and_intervals_are_shorter_in_the_start_period() -> None:
    tracker = HealthTracker(CHECK, started_at_s=0.0)
    assert tracker.pause_s(0.0) == FIRST_PROBE_S
    _record_failure(tracker, 1.0)
    assert tracker.pause_s(1.0) == START_INTERVAL_S
    assert tracker.pause_s(61.0) == 30.0
    tracker.record_probe_result(passed=True, now_s=2.0)
    assert tracker.pause_s(2.0) == 30.0


@pytest.mark.parametrize(("health", "after"), [(Health.HEALTHY, Health.DEGRADED), (Health.UNHEALTHY, Health.UNHEALTHY)])
def test_an_adopted_container_keeps_its_health_until_probes_change_it(health: Health, after: Health) -> None:
    tracker = HealthTracker(CHECK, started_at_s=0.0, health=health)
    assert tracker.health is health
    assert _record_failure(tracker, 100.0) is after


def test_an_unhealthy_container_needs_the_threshold_of_passes() -> None:
    rules = ProbeRules(interval_s=1.0, timeout_s=1.0, healthy_threshold=2, unhealthy_threshold=2)
    tracker = HealthTracker(rules, started_at_s=0.0)

    def passes(now_s: float) -> Health:
        return tracker.record_probe_result(passed=True, now_s=now_s)

    assert passes(1.0) is Health.HEALTHY
    assert [_record_failure(tracker, 2.0), _record_failure(tracker, 3.0)] == [Health.DEGRADED, Health.UNHEALTHY]
    assert [passes(4.0), _record_failure(tracker, 5.0), passes(6.0)] == [Health.UNHEALTHY] * 3
    assert passes(7.0) is Health.HEALTHY

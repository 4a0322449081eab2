"""Tests the aggregation of liveness, readiness and startup checks into container health, as in Kubernetes."""

from itertools import pairwise
from typing import Any

import pytest

from consensus.model.task import Health, TaskStatus
from runtime.health.aggregation import (
    HISTORY_LENGTH,
    READY_WITHIN_S,
    CheckName,
    HealthAggregator,
    HealthVerdict,
    defer_restart_until_first_pass,
    make_check_verdict,
    make_initial_verdict,
    restore_verdict_from_status,
)
from runtime.health.probe_plan import CommandTarget, ContainerChecks, ProbePlan, ProbeRules, ResolvedLifecycleAction
from runtime.health.tracker import START_INTERVAL_S

TARGET = CommandTarget("c1", ("true",))
PLAN = ProbePlan(TARGET, ProbeRules(interval_s=10.0, timeout_s=1.0, unhealthy_threshold=3))
ACTION = ResolvedLifecycleAction(TARGET, 5.0)


def _make_aggregator(since: HealthVerdict | None = None, **checks: Any) -> HealthAggregator:
    plans = ContainerChecks(**checks)
    return HealthAggregator(plans, since=since or make_initial_verdict(plans), now_s=0.0)


def _record_results(checkup: HealthAggregator, name: CheckName, *problems: str) -> list[HealthVerdict]:
    return [checkup.record_probe_result(name, problem, float(n)) for n, problem in enumerate(problems)]


def _list_health_states(verdicts: list[HealthVerdict]) -> list[Health]:
    return [verdict.health for verdict in verdicts]


def test_one_check_controls_both_traffic_and_restarts() -> None:
    checkup = _make_aggregator(health=PLAN)
    verdicts = _record_results(checkup, "health_check", "", "a", "b", "c", "d", "")
    assert _list_health_states(verdicts) == [
        *(Health.HEALTHY, Health.DEGRADED, Health.DEGRADED, Health.UNHEALTHY, Health.UNHEALTHY, Health.HEALTHY)
    ]
    # The verdict changes only with the health, since each change is a log entry.
    assert [verdict.message for verdict in verdicts] == ["", "a", "b", "c", "d", ""]


@pytest.mark.parametrize("separator", ["\n", "\r", "\r\n", "\n\n  "])
def test_a_verdict_has_the_last_line_of_the_output_and_the_history_has_all(separator: str) -> None:
    checkup = _make_aggregator(health=PLAN)
    problem = separator.join(["exit code 7: % Total", "0 --:--:--", "curl: (7) Failed to connect"])
    assert (
        _record_results(checkup, "health_check", "", problem)[1].message == "exit code 7: curl: (7) Failed to connect"
    )
    assert checkup.report().history[0].message == problem


def test_the_newest_results_are_kept() -> None:
    checkup = _make_aggregator(health=PLAN)
    assert checkup.report().last_check_s is None
    for n in range(HISTORY_LENGTH + 10):
        checkup.record_probe_result("health_check", "no", 100.0 + n)
    report = checkup.report()
    assert len(report.history) == HISTORY_LENGTH
    assert report.history[0].timestamp_s == report.last_check_s == 100.0 + HISTORY_LENGTH + 9
    assert report.consecutive_failures == HISTORY_LENGTH + 10


def test_a_failed_readiness_check_only_stops_traffic() -> None:
    checkup = _make_aggregator(health=PLAN, readiness=PLAN)
    assert checkup.due == ("health_check", "readiness_check")
    assert _list_health_states(_record_results(checkup, "health_check", "")) == [Health.STARTING]
    assert set(_list_health_states(_record_results(checkup, "readiness_check", *["no"] * 100))) == {Health.STARTING}
    assert _list_health_states(_record_results(checkup, "readiness_check", "", "x", "x", "x")) == [
        *(Health.HEALTHY, Health.DEGRADED, Health.DEGRADED, Health.UNREADY)
    ]
    assert checkup.verdict.message == "readiness_check: x"
    assert _list_health_states(_record_results(checkup, "health_check", "y", "y")) == [Health.UNREADY] * 2
    assert _record_results(checkup, "health_check", "y") == [
        make_check_verdict(Health.UNHEALTHY, "health_check", "health_check: y")
    ]
    assert _record_results(checkup, "health_check", "") == [
        make_check_verdict(Health.UNREADY, "readiness_check", "readiness_check: x")
    ]
    assert _record_results(checkup, "readiness_check", "") == [HealthVerdict(Health.HEALTHY)]
    assert _record_results(checkup, "health_check", "z") == [
        make_check_verdict(Health.DEGRADED, "health_check", "health_check: z")
    ]


def test_a_container_that_does_not_get_ready_reports_few_of_its_failures() -> None:
    """All are in the history, but each change of the verdict is an entry in the log of the whole cluster."""
    checkup = _make_aggregator(readiness=PLAN)
    verdicts = _record_results(checkup, "readiness_check", *map(str, range(1, 501)))
    changes = [new.message for old, new in pairwise(verdicts) if new != old]
    assert changes == [f"readiness_check: {n}" for n in (2, 3, 4, 5, 6, 304)]
    assert checkup.report().history[0].message == "readiness_check: 500"
    assert checkup.report().consecutive_failures == 500
    late = [checkup.record_probe_result("readiness_check", "late", READY_WITHIN_S + n) for n in range(4)]
    assert _list_health_states(late) == [Health.STARTING, Health.STARTING, Health.UNREADY, Health.UNREADY]


@pytest.mark.parametrize("earlier", [["refused"] * 70, [*map(str, range(70))]], ids=["constant", "varying"])
@pytest.mark.parametrize("has_passed", [False, True])
@pytest.mark.parametrize(
    ("name", "checks"),
    [
        ("health_check", {"health": PLAN}),
        ("health_check", {"health": defer_restart_until_first_pass(PLAN)}),
        ("readiness_check", {"readiness": PLAN}),
    ],
)
def test_the_verdict_has_the_newest_persistent_failure(
    name: CheckName, checks: dict[str, ProbePlan], has_passed: bool, earlier: list[str]
) -> None:
    verdicts = _record_results(
        _make_aggregator(**checks), name, *[""] * has_passed, *earlier, "status 400", "status 400"
    )
    assert verdicts[-1].message.endswith("status 400")


@pytest.mark.parametrize("repeats", [1, 2, 7])
def test_a_frequently_changing_failure_reason_is_rate_limited(repeats: int) -> None:
    hour = [f"failed at {n // repeats}" for n in range(3600)]
    verdicts = _record_results(_make_aggregator(health=PLAN), "health_check", *hour)
    assert 12 <= sum(new != old for old, new in pairwise(verdicts)) <= 21


def test_other_checks_wait_for_the_startup_check() -> None:
    checkup = _make_aggregator(startup=PLAN, health=PLAN, readiness=PLAN)
    assert checkup.due == ("startup_check",)
    assert checkup.pause_s("startup_check", 0.0) > 0
    assert _list_health_states(_record_results(checkup, "startup_check", "no", "no", "")) == [Health.STARTING] * 3
    assert checkup.due == ("health_check", "readiness_check")
    assert checkup.pause_s("readiness_check", 3.0) == 0
    assert _list_health_states(_record_results(checkup, "readiness_check", "")) == [Health.HEALTHY]


def test_too_many_failures_of_the_startup_check_are_unhealthy() -> None:
    """Three failures at intervals of 10 s take 20 s. Probes are more frequent, but the container has this time."""
    checkup = _make_aggregator(startup=PLAN)
    assert checkup.record_probe_result("startup_check", "a", 1.0) == HealthVerdict(Health.STARTING)
    pauses = []
    for at_s in (1.0, 3.0, 7.0, 12.0, 17.0):
        pauses.append(checkup.pause_s("startup_check", at_s))
        assert checkup.record_probe_result("startup_check", "b", at_s).health is Health.STARTING
    assert pauses == [1.0, 2.0, 4.0, START_INTERVAL_S, START_INTERVAL_S]
    assert checkup.record_probe_result("startup_check", "c", 21.0) == make_check_verdict(
        Health.UNHEALTHY, "startup_check", "startup_check: c"
    )
    slow = _make_aggregator(startup=PLAN)
    assert _list_health_states(
        [slow.record_probe_result("startup_check", "timeout", at_s) for at_s in (25.0, 50.0, 75.0)]
    ) == [*(Health.STARTING, Health.STARTING, Health.UNHEALTHY)]
    checkup = _make_aggregator(startup=PLAN)
    assert _record_results(checkup, "startup_check", "") == [HealthVerdict(Health.HEALTHY)]
    assert checkup.due == ()


def test_nothing_is_checked_before_post_start_has_succeeded() -> None:
    checkup = _make_aggregator(post_start=ACTION, health=PLAN)
    assert checkup.verdict == make_check_verdict(Health.STARTING, "post_start", "post_start is running")
    assert (checkup.awaits_post_start, checkup.due) == (True, ())
    assert checkup.record_post_start("", 1.0) == HealthVerdict(Health.STARTING)
    assert (checkup.awaits_post_start, checkup.due) == (False, ("health_check",))
    assert _make_aggregator(post_start=ACTION).record_post_start("", 1.0) == HealthVerdict(Health.HEALTHY)
    failed = _make_aggregator(post_start=ACTION).record_post_start("exit code 3", 1.0)
    assert failed == make_check_verdict(Health.UNHEALTHY, "post_start", "post_start: exit code 3")
    assert failed.awaits_post_start


@pytest.mark.parametrize(
    ("health", "message", "post_start", "due"),
    [
        (Health.STARTING, "post_start is running", True, ()),
        (Health.STARTING, "", False, ("startup_check",)),
        (Health.STARTING, "startup_check: no", False, ("startup_check",)),
        (Health.UNHEALTHY, "startup_check: no", False, ("startup_check",)),
        (Health.STARTING, "readiness_check: no", False, ("health_check", "readiness_check")),
        (Health.UNREADY, "readiness_check: no", False, ("health_check", "readiness_check")),
        (Health.HEALTHY, "the container engine does not respond", False, ("health_check", "readiness_check")),
    ],
)
def test_a_restarted_daemon_continues_with_the_check_that_was_due(
    health: Health, message: str, post_start: bool, due: tuple[str, ...]
) -> None:
    since = restore_verdict_from_status(TaskStatus(health=health, message=message))
    checkup = _make_aggregator(since, post_start=ACTION, startup=PLAN, health=PLAN, readiness=PLAN)
    assert checkup.verdict.health is health
    assert (checkup.awaits_post_start, checkup.due) == (post_start, due)


def test_a_restarted_daemon_keeps_the_health_until_a_check_changes_it() -> None:
    checkup = _make_aggregator(
        restore_verdict_from_status(TaskStatus(health=Health.UNREADY, message="readiness_check: no")),
        health=PLAN,
        readiness=PLAN,
    )
    assert _record_results(checkup, "health_check", "") == [
        make_check_verdict(Health.UNREADY, "readiness_check", "readiness_check: no")
    ]
    assert _record_results(checkup, "readiness_check", "no", "") == [
        make_check_verdict(Health.UNREADY, "readiness_check", "readiness_check: no"),
        HealthVerdict(Health.HEALTHY),
    ]
    # Whether an unhealthy container is ready must be found out first.
    checkup = _make_aggregator(
        restore_verdict_from_status(TaskStatus(health=Health.UNHEALTHY, message="health_check: no")),
        health=PLAN,
        readiness=PLAN,
    )
    assert _list_health_states(_record_results(checkup, "health_check", "")) == [Health.STARTING]


def test_a_recovery_of_any_length_is_never_unhealthy() -> None:
    plan = defer_restart_until_first_pass(PLAN)
    checkup = _make_aggregator(health=plan)
    seen = {at_s: checkup.record_probe_result("health_check", "recovering", at_s).health for at_s in range(0, 7200, 10)}
    assert {health for at_s, health in seen.items() if at_s < READY_WITHIN_S} == {Health.STARTING}
    assert set(seen.values()) == {Health.STARTING, Health.UNREADY}
    assert checkup.verdict.message == "its health check has not passed yet: recovering"

    # A new daemon takes the container over.
    checkup = _make_aggregator(checkup.verdict, health=plan)
    assert Health.UNHEALTHY not in {
        checkup.record_probe_result("health_check", "no", at_s).health for at_s in range(0, 7200, 10)
    }
    assert _list_health_states(_record_results(checkup, "health_check", "", "a", "b", "c"))[::3] == [
        Health.HEALTHY,
        Health.UNHEALTHY,
    ]

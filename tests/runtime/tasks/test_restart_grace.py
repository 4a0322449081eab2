"""Tests the grace period before a failing health check restarts a container, and which exits count as clean."""

import msgspec
import pytest
from msgspec.structs import replace

from consensus.model.app_spec import RELEASE_LABEL, STACK_LABEL
from consensus.model.health_check import HealthCheck, TcpProbe
from consensus.model.task import Health, TaskState, TaskStatus
from runtime import labels
from runtime.engine.base import ImageHealthCheck
from runtime.health.aggregation import make_check_verdict
from runtime.health.probe_plan import ProbeRules
from runtime.health.tracker import HealthTracker
from runtime.tasks.lifecycle_effects import StopContainer
from runtime.tasks.lifecycle_inputs import AllowedActions, ContainerListed, HealthProbed, TaskAssigned, TimerFired
from runtime.tasks.restart_grace import GRACE_S
from tests.runtime.tasks.test_task_health import _exit_container, _runs_again
from tests.runtime.tasks.test_transitions import CHECK, CHECKED, SPEC, TASK, Bench, container

COMPOSE = replace(CHECKED, labels={STACK_LABEL: "shop"})
DOCKER_STYLE = {
    "image": SPEC,
    "flag": CHECKED,
    "compose": COMPOSE,
    "compose without image volumes": replace(COMPOSE, image_volumes="discard"),
    "awaited compose sidecar": replace(COMPOSE, startup_check=CHECK),
}
LIVENESS = {
    "tcp": replace(COMPOSE, health_check=HealthCheck(tcp=TcpProbe(port=80))),
    "manifest": replace(CHECKED, image_volumes="discard"),
    "old chart": replace(CHECKED, labels={RELEASE_LABEL: "shop"}),
    "with readiness": replace(COMPOSE, readiness_check=CHECK),
    "with startup": replace(CHECKED, startup_check=CHECK),
}
IMAGE_CHECK = ImageHealthCheck(command=("true",), interval_s=1.0, timeout_s=1.0, retries=3, start_period_s=0.0)
PASSES = HealthProbed(0, Health.HEALTHY)


def make_failed_probe(check="health_check"):
    return HealthProbed(
        0, Health.UNHEALTHY, "exit code 1", findings=make_check_verdict(Health.UNHEALTHY, check, "").findings
    )


def start(spec, *, has_data=True):
    bench, stored = Bench(spec), {labels.IMAGE_CHECK: msgspec.json.encode(IMAGE_CHECK).decode()}
    bench.running(container(labels=stored, writes=frozenset({"data"} if has_data else ())))
    return bench


@pytest.mark.parametrize("has_passed", [False, True])
@pytest.mark.parametrize("has_data", [False, True])
@pytest.mark.parametrize("kind", [*DOCKER_STYLE, *LIVENESS])
def test_only_docker_style_checks_have_a_grace_period(kind, has_data, has_passed):
    bench = start(replace((DOCKER_STYLE | LIVENESS)[kind], drain_timeout="0s"), has_data=has_data)
    began_s = bench.now_s
    bench.give(*[PASSES] * has_passed, make_failed_probe())
    assert bench.status.health is Health.UNHEALTHY
    if kind in DOCKER_STYLE and (has_data or not has_passed):
        bench.none(StopContainer)
        assert ("start_period" in bench.status.message) is not has_passed
        bench.later()
        assert bench.now_s == began_s + GRACE_S
    else:
        assert bench.status.message == "exit code 1"
    bench.only(StopContainer)


def test_only_an_explicit_startup_check_limits_the_start():
    explicit, copied = start(replace(SPEC, startup_check=CHECK)), start(DOCKER_STYLE["awaited compose sidecar"])
    explicit.give(make_failed_probe("startup_check"))
    explicit.only(StopContainer)
    copied.give(make_failed_probe("startup_check"))
    copied.none(StopContainer)


def test_a_pass_resets_the_grace_period():
    bench = start(COMPOSE)
    bench.give(PASSES, make_failed_probe())
    bench.now_s += GRACE_S - 1
    bench.give(PASSES, make_failed_probe())
    bench.now_s += GRACE_S - 1
    assert bench.give(TimerFired()) == []


def test_a_restarted_daemon_neither_skips_the_grace_period_nor_waits_forever():
    before = start(COMPOSE)
    before.give(PASSES, make_failed_probe())
    bench = Bench(COMPOSE, before.status)
    bench.give(
        TaskAssigned(bench.task, COMPOSE), ContainerListed(before.lifecycle.container), AllowedActions(True, True)
    )
    bench.none(StopContainer)
    assert bench.status == before.status
    bench.later()
    bench.only(StopContainer)
    rules = ProbeRules(interval_s=1.0, timeout_s=1.0, unhealthy_threshold=1, awaits_first_pass=True)
    tracker = HealthTracker(rules, started_at_s=0.0, health=Health.UNHEALTHY)
    assert tracker.record_probe_result(passed=False, now_s=GRACE_S) is Health.UNHEALTHY


@pytest.mark.parametrize("exit_code", [0, 1])
@pytest.mark.parametrize("ran_s", [1.0, 15.0])
@pytest.mark.parametrize("health", [Health.STARTING, Health.HEALTHY, Health.UNHEALTHY])
def test_an_exit_is_clean_with_code_0_after_a_steady_run(exit_code, ran_s, health):
    bench, is_clean = start(COMPOSE), (exit_code, ran_s, health) == (0, 15.0, Health.HEALTHY)
    bench.give(HealthProbed(0, health))
    _exit_container(bench, exit_code, ran_s)
    ended = bench.status
    _runs_again(bench, 200.0)
    for status in (ended, bench.status):
        task = replace(TASK, status=status)
        assert (task.is_restarting_cleanly, task.failing) == (is_clean, not is_clean)
        starting = TaskStatus(state=TaskState.RUNNING, health=Health.STARTING)
        assert not replace(TASK, status=starting, containers={"side": status}).is_restarting_cleanly
    _exit_container(bench, 1)
    assert replace(TASK, status=bench.status).failing

"""Tests restart policies and health checks in the task state machine."""

import pytest
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck
from consensus.model.restart_policy import RestartPolicy
from consensus.model.service import ServiceCheck
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.tasks.lifecycle_effects import (
    RecordHealthFailure,
    RetryAt,
    StartContainer,
    StartProbes,
    StopContainer,
    StopServiceProbes,
)
from runtime.tasks.lifecycle_inputs import (
    AllowedActions,
    ContainerEvent,
    ContainerListed,
    HealthProbed,
    OperationFailed,
    OperationSucceeded,
    TaskAssigned,
    TimerFired,
)
from tests.runtime.tasks.test_transitions import TASK, WITH_LIVENESS, Bench, container, exited_container

SERVICE_CHECK = ServiceCheck(protocol="tcp", interval="1s")


def _make_bench(restart: RestartPolicy, check: HealthCheck | None = None) -> Bench:
    return Bench(AppSpec(name="web", image="busybox:local", restart=restart, health_check=check))


def _exit_container(bench: Bench, exit_code: int, ran_s: float = 1.0) -> None:
    """The running container exits, and the machine inspects it."""
    bench.give(ContainerEvent("c1", "die"))
    number = bench.lifecycle.operations
    bench.give(OperationSucceeded(number, exited_container(exit_code, ran_s=ran_s)))


def _runs_again(bench: Bench, started_at_s: float) -> None:
    bench.later()
    bench.give(OperationSucceeded(bench.only(StartContainer).number, container(started_at_s=started_at_s)))
    assert bench.status.state is TaskState.RUNNING


@pytest.mark.parametrize(
    ("policy", "exit_code", "final"),
    [
        ("always", 0, False),
        ("always", 1, False),
        ("on-failure", 0, True),
        ("on-failure", 1, False),
        ("no", 0, True),
        ("no", 1, True),
    ],
)
def test_the_policy_decides_about_restarts(policy: str, exit_code: int, final: bool) -> None:
    bench = _make_bench(RestartPolicy(policy=policy))  # type: ignore[arg-type]
    bench.running()
    _exit_container(bench, exit_code)
    assert bench.status.final is final
    assert bench.status.state is (TaskState.FAILED if exit_code else TaskState.COMPLETED)
    if final:
        bench.none(RetryAt)
        bench.now_s += 1000.0
        bench.give(TimerFired())
        bench.none(StartContainer)
    else:
        _runs_again(bench, 200.0)


def test_a_final_exit_stays_final_after_a_daemon_restart() -> None:
    status = TaskStatus(state=TaskState.COMPLETED, engine_id="c1", exit_code=0, final=True)
    bench = Bench(AppSpec(name="web", image="i", restart=RestartPolicy(policy="on-failure")), status)
    bench.give(AllowedActions(True, True), TaskAssigned(bench.task, bench.spec), ContainerListed(exited_container(0)))
    bench.none(StartContainer)
    assert bench.status == status


def test_a_manually_started_container_is_a_new_run() -> None:
    bench = _make_bench(RestartPolicy(policy="no"))
    bench.running()
    _exit_container(bench, 0)
    bench.give(ContainerListed(container(started_at_s=300.0)))
    assert (bench.status.state, bench.status.restart_count, bench.status.final) == (TaskState.RUNNING, 1, False)


def test_backoff_doubles_and_is_reset_by_a_long_run() -> None:
    bench = _make_bench(RestartPolicy(backoff="1s", max_backoff="3s"))
    bench.running()
    pauses = []
    for run in range(5):
        _exit_container(bench, 1, ran_s=60.0 if run == 4 else 1.0)
        pauses.append(bench.only(RetryAt).at_s - bench.now_s)
        _runs_again(bench, 200.0 + run)
    assert pauses == pytest.approx([1.0, 2.0, 3.0, 3.0, 1.0])


def test_a_task_ends_with_the_reason_after_its_last_attempt() -> None:
    bench = _make_bench(RestartPolicy(max_attempts=2))
    bench.running()
    for run in range(2):
        _exit_container(bench, 7)
        _runs_again(bench, 200.0 + run)
    _exit_container(bench, 7)
    assert bench.status.final
    assert bench.status.message == "exited with code 7; given up after 2 restarts"


def test_only_restarts_within_the_window_count() -> None:
    bench = _make_bench(RestartPolicy(max_attempts=2, window="1m", backoff="1s", max_backoff="1s"))
    bench.running()
    for run in range(6):
        _exit_container(bench, 7)
        assert not bench.status.final
        _runs_again(bench, 200.0 + run)
        bench.now_s += 35.0
    for run in range(2):
        bench.now_s += 100.0 if run == 0 else 0.0
        _exit_container(bench, 7)
        _runs_again(bench, 300.0 + run)
    _exit_container(bench, 7)
    assert bench.status.message == "exited with code 7; given up after 2 restarts within 60 s"


def test_a_failed_pull_is_retried_under_every_policy() -> None:
    bench = _make_bench(RestartPolicy(policy="no"))
    bench.give(AllowedActions(True, True), TaskAssigned(bench.task, bench.spec), ContainerListed(None))
    bench.give(OperationFailed(bench.lifecycle.operations, "no such image"))
    assert not bench.status.final
    assert bench.only(RecordHealthFailure).message == "no such image"
    bench.only(RetryAt)


def test_an_unhealthy_container_is_stopped_with_grace_and_started_again() -> None:
    bench = _make_bench(RestartPolicy(), HealthCheck(command="true"))
    bench.running()
    bench.give(HealthProbed(0, Health.HEALTHY))
    bench.give(HealthProbed(0, Health.DEGRADED, "exit code 1"))
    assert (bench.status.health, bench.status.message) == (Health.DEGRADED, "exit code 1")
    bench.none(StopContainer)
    bench.give(HealthProbed(0, Health.UNHEALTHY, "exit code 1"))
    assert bench.only(StopContainer).grace_s == 10.0
    bench.give(OperationSucceeded(bench.only(StopContainer).number))
    bench.give(OperationSucceeded(bench.lifecycle.operations, exited_container(143)))
    assert bench.status.state is TaskState.FAILED
    assert bench.status.health is Health.FAILED
    assert bench.status.message == "unhealthy: exit code 1"
    assert bench.status.exit_code == 143
    _runs_again(bench, 200.0)
    assert (bench.status.health, bench.status.restart_count, bench.status.message) == (Health.STARTING, 1, "")


def test_an_unhealthy_container_without_restarts_keeps_running() -> None:
    bench = _make_bench(RestartPolicy(policy="no"), HealthCheck(command="true"))
    bench.running()
    bench.give(HealthProbed(0, Health.UNHEALTHY, "exit code 1"))
    bench.none(StopContainer)
    assert bench.status.health is Health.UNHEALTHY


def test_a_container_unhealthy_before_a_daemon_restart_is_restarted_when_permitted() -> None:
    status = TaskStatus(state=TaskState.RUNNING, health=Health.UNHEALTHY, engine_id="c1", started_at_s=100.0)
    bench = Bench(WITH_LIVENESS, status)
    bench.give(TaskAssigned(bench.task, WITH_LIVENESS), ContainerListed(container()))
    bench.none(StopContainer)
    bench.give(AllowedActions(True, True))
    bench.only(StopContainer)


def test_a_failed_service_check_removes_the_endpoint_but_stops_nothing() -> None:
    bench = Bench()
    bench.give(AllowedActions(True, True), TaskAssigned(TASK, bench.spec, {"": SERVICE_CHECK}), ContainerListed(None))
    bench.give(OperationSucceeded(bench.lifecycle.operations, image_id="i"))
    bench.give(OperationSucceeded(bench.lifecycle.operations, container("created", started_at_s=None)))
    bench.give(OperationSucceeded(bench.lifecycle.operations, container()))
    assert not bench.status.serves
    assert [effect.service for effect in bench.effects if isinstance(effect, StartProbes)] == [None, ""]
    bench.give(HealthProbed(0, Health.HEALTHY, service=""))
    assert bench.status.serves
    bench.give(HealthProbed(0, Health.UNHEALTHY, "port 80: refused", service=""))
    assert not bench.status.serves
    assert bench.status.message == "port 80: refused"
    bench.none(StopContainer)
    bench.give(HealthProbed(0, Health.HEALTHY, service=""))
    assert (bench.status.serves, bench.status.message) == (True, "")


def test_a_new_service_check_removes_no_endpoint_before_its_first_result() -> None:
    bench = Bench()
    bench.running()
    bench.give(TaskAssigned(replace(bench.task, status=bench.status), bench.spec, {"": SERVICE_CHECK}))
    assert bench.status.serves
    assert bench.status.service_health is Health.HEALTHY
    assert bench.only(StartProbes).service == ""
    bench.give(TaskAssigned(replace(bench.task, status=bench.status), bench.spec))
    assert bench.status.service_health is None
    bench.only(StopServiceProbes)


def test_the_checks_of_several_services_have_results_of_their_own() -> None:
    bench = Bench()
    bench.running()

    def checked(*services: str) -> None:
        task = replace(bench.task, status=bench.status)
        bench.give(TaskAssigned(task, bench.spec, dict.fromkeys(services, SERVICE_CHECK)))

    checked("", "metrics")
    assert [effect.service for effect in bench.effects if isinstance(effect, StartProbes)] == ["", "metrics"]
    bench.give(HealthProbed(0, Health.UNHEALTHY, "port 90: refused", service="metrics"))
    assert bench.status.service_health == {"": Health.HEALTHY, "metrics": Health.UNHEALTHY}
    assert bench.status.message == "metrics: port 90: refused"
    assert not bench.status.serves
    checked("")
    assert bench.only(StopServiceProbes).service == "metrics"
    assert bench.status.service_health is Health.HEALTHY
    assert bench.status.message == ""

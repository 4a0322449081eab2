"""Tests readiness checks, startup checks and post-start and pre-stop hooks in the task state machine."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.container_findings import FindingKind, Findings, TaskFinding
from consensus.model.health_check import HealthCheck, HttpProbe, LifecycleAction
from consensus.model.restart_policy import RestartPolicy
from consensus.model.task import DesiredState, Health, TaskState, TaskStatus
from runtime.health.probe_plan import CommandTarget, HttpTarget, ResolvedLifecycleAction
from runtime.tasks.lifecycle_effects import ReportStatus, RetryAt, StartContainer, StartProbes, StopContainer
from runtime.tasks.lifecycle_inputs import (
    AllowedActions,
    ContainerListed,
    HealthProbed,
    OperationSucceeded,
    TaskAssigned,
    TimerFired,
)
from tests.runtime.tasks.test_transitions import TASK, Bench, container, exited_container

CHECK = HealthCheck(command=["true"])
DONE = LifecycleAction(command=["bye", "now"])


def make_pending_finding(check: str) -> Findings:
    return (TaskFinding(FindingKind.PENDING_CHECK, check=check),)


def _make_bench(**fields: Any) -> Bench:
    return Bench(AppSpec(name="web", image="i", **fields))


def _complete_stop(bench: Bench, started_at_s: float = 200.0) -> None:
    """The outstanding stop succeeds, and the container's exit is inspected."""
    bench.give(OperationSucceeded(bench.only(StopContainer).number))
    bench.give(OperationSucceeded(bench.lifecycle.operations, exited_container(143)))


def test_an_unready_replica_gets_no_requests_and_keeps_running() -> None:
    bench = _make_bench(health_check=CHECK, readiness_check=CHECK)
    bench.running()
    bench.give(HealthProbed(0, Health.HEALTHY))
    assert bench.status.serves
    bench.give(
        HealthProbed(
            0, Health.UNREADY, "readiness_check: exit code 1", findings=make_pending_finding("readiness_check")
        )
    )
    bench.none(StopContainer)
    assert not bench.status.serves
    assert bench.only(ReportStatus).status.message == "readiness_check: exit code 1"
    task = replace(TASK, status=bench.status)
    assert (task.failing, task.serving) == (False, False)


def test_an_unready_replica_of_an_earlier_daemon_is_not_restarted() -> None:
    message = "readiness_check: exit code 1"
    status = TaskStatus(
        state=TaskState.RUNNING,
        health=Health.UNREADY,
        message=message,
        engine_id="c1",
        started_at_s=100.0,
        ip_address="172.17.0.2",
        port_map={80: 80},
    )
    bench = Bench(AppSpec(name="web", image="i", readiness_check=CHECK), status)
    bench.give(TaskAssigned(bench.task, bench.spec), ContainerListed(container()), AllowedActions(True, True))
    assert bench.status == replace(status, findings=make_pending_finding("readiness_check"))
    probes = bench.only(StartProbes)
    assert (probes.health, probes.message) == (Health.UNREADY, message)
    assert bench.only(ReportStatus).status == bench.status
    bench.none(StopContainer)


def test_a_failed_post_start_stops_and_restarts_the_container() -> None:
    bench = _make_bench(post_start=DONE)
    bench.running()
    assert (bench.status.health, bench.status.message) == (Health.STARTING, "post_start is running")
    bench.give(
        HealthProbed(
            0, Health.UNHEALTHY, "post_start: exit code 3: no table", findings=make_pending_finding("post_start")
        )
    )
    _complete_stop(bench)
    assert (bench.status.state, bench.status.message) == (TaskState.FAILED, "post_start: exit code 3: no table")
    bench.later()
    bench.give(OperationSucceeded(bench.only(StartContainer).number, container(started_at_s=200.0)))
    assert (bench.status.restart_count, bench.status.message) == (1, "post_start is running")
    bench.give(HealthProbed(1, Health.HEALTHY))
    assert (bench.status.serves, bench.status.message) == (True, "")


def test_a_failed_post_start_stops_also_a_container_that_is_not_restarted() -> None:
    bench = _make_bench(post_start=DONE, restart=RestartPolicy(policy="no"))
    bench.running()
    bench.give(
        HealthProbed(0, Health.UNHEALTHY, "post_start: exit code 3", findings=make_pending_finding("post_start"))
    )
    _complete_stop(bench)
    assert (bench.status.state, bench.status.final) == (TaskState.FAILED, True)
    bench = _make_bench(startup_check=CHECK, restart=RestartPolicy(policy="no"))
    bench.running()
    bench.give(
        HealthProbed(0, Health.UNHEALTHY, "startup_check: exit code 3", findings=make_pending_finding("startup_check"))
    )
    bench.none(StopContainer)


def test_a_failed_post_start_ends_the_attempt_of_a_job() -> None:
    bench = _make_bench(post_start=DONE)
    bench.task = replace(TASK, run="backup-1")
    bench.running()
    bench.give(
        HealthProbed(0, Health.UNHEALTHY, "post_start: exit code 3", findings=make_pending_finding("post_start"))
    )
    _complete_stop(bench)
    assert (bench.status.state, bench.status.message) == (TaskState.FAILED, "post_start: exit code 3")
    bench.now_s += 100
    bench.give(TimerFired())
    bench.none(StartContainer)


def test_pre_stop_runs_after_the_drain() -> None:
    bench = _make_bench(pre_stop=DONE, drain_timeout="5s", stop_grace_period="20s")
    bench.running()
    bench.task = replace(bench.task, desired_state=DesiredState.REMOVED)
    bench.assign()
    bench.none(StopContainer)
    bench.later()
    action = ResolvedLifecycleAction(CommandTarget("c1", ("bye", "now")), 20.0)
    assert bench.only(StopContainer) == StopContainer(bench.lifecycle.operations, "c1", 20.0, action)


def test_pre_stop_runs_before_a_restart_when_the_replica_has_left_its_endpoints() -> None:
    request = LifecycleAction(http=HttpProbe(path="/quit", port=80), timeout="3s")
    bench = _make_bench(pre_stop=request, health_check=CHECK, drain_timeout="5s")
    bench.running()
    bench.give(HealthProbed(0, Health.HEALTHY))
    bench.give(HealthProbed(0, Health.UNHEALTHY, "exit code 1"))
    bench.none(StopContainer)
    assert not bench.only(ReportStatus).status.serves
    assert bench.only(RetryAt).at_s == bench.now_s + 5
    bench.later()
    stop = bench.only(StopContainer)
    assert stop.pre_stop is not None
    assert isinstance(stop.pre_stop.target, HttpTarget)
    assert (stop.pre_stop.target.path, stop.pre_stop.target.port, stop.pre_stop.timeout_s) == ("/quit", 80, 3.0)


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"readiness_check": {"disable": True}}, "readiness_check.disable"),
        ({"startup_check": {"http": {"path": "/"}}}, "startup_check.http.port"),
        ({"readiness_check": {"tcp": {"port": 80}, "interval": "0s"}}, "readiness_check.interval"),
        ({"post_start": {}}, "post_start"),
        ({"post_start": {"command": "a", "http": {"port": 80}}}, "post_start"),
        ({"post_start": {"http": {}}}, "post_start.http.port"),
        ({"post_start": {"command": "a", "timeout": "0s"}}, "post_start.timeout"),
        ({"pre_stop": {"command": "a", "timeout": "11s"}}, "pre_stop.timeout"),
        ({"pre_stop": {"command": "a", "timeout": "soon"}}, "pre_stop.timeout"),
        ({"pre_stop": {"http": {"port": 80, "status": "many"}}}, "pre_stop.http.status"),
    ],
)
def test_an_invalid_setting_is_rejected_with_its_field(fields: dict[str, Any], problem: str) -> None:
    spec = msgspec.convert({"name": "web", "image": "i", **fields}, AppSpec)
    assert [name for name, _ in spec.problems()] == [problem]

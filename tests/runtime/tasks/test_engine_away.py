"""Tests the task state machine during engine outages, and containers that stopped with the engine or machine."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.restart_policy import RestartPolicy
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.tasks.container_exit import INTERRUPTED
from runtime.tasks.lifecycle_effects import CreateContainer, EnsureImage, InspectContainer, ReportStatus, StartContainer
from runtime.tasks.lifecycle_inputs import (
    AllowedActions,
    ContainerEvent,
    ContainerListed,
    EngineReachable,
    EngineUnreachable,
    OperationFailed,
    OperationSucceeded,
    ProcessExited,
    TaskAssigned,
    TimerFired,
)
from tests.runtime.tasks.test_transitions import SPEC, Bench, container, exited_container

ON_FAILURE = AppSpec(name="web", image="busybox:local", restart=RestartPolicy(policy="on-failure", max_attempts=5))
NEVER = AppSpec(name="web", image="busybox:local", restart=RestartPolicy(policy="no"))
STOPPED = exited_container(0, interrupted=True)


@pytest.mark.parametrize("spec", [SPEC, ON_FAILURE, NEVER])
@pytest.mark.parametrize("exit_code", [0, 137, 255])
def test_a_container_stopped_with_its_engine_continues_its_run(spec: AppSpec, exit_code: int) -> None:
    bench = Bench(spec)
    bench.running()
    bench.give(EngineUnreachable("refused"), ProcessExited())
    assert (bench.status.state, bench.status.health, bench.status.message) == (
        TaskState.RUNNING,
        Health.UNKNOWN,
        INTERRUPTED,
    )
    bench.give(ContainerListed(exited_container(exit_code, interrupted=True)))
    bench.none(StartContainer, InspectContainer)
    bench.give(EngineReachable())
    start = bench.only(StartContainer)
    bench.give(OperationSucceeded(start.number, container=container(started_at_s=300.0)))
    assert (bench.status.restart_count, bench.status.health) == (0, Health.NONE)
    assert (bench.status.started_at_s, bench.status.message) == (300.0, "")


def test_a_new_daemon_starts_containers_stopped_with_the_machine() -> None:
    status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, engine_id="c1", started_at_s=100.0)
    bench = Bench(ON_FAILURE, status)
    bench.give(TaskAssigned(bench.task, ON_FAILURE), ContainerListed(STOPPED))
    bench.none(StartContainer)
    bench.give(AllowedActions(start=True, remove=True))
    bench.give(OperationSucceeded(bench.only(StartContainer).number, container=container(started_at_s=300.0)))
    assert (bench.status.restart_count, bench.status.health) == (0, Health.NONE)


def _prune_without_daemon(spec: AppSpec) -> Bench:
    bench = Bench(spec, TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, engine_id="c1", started_at_s=100.0))
    bench.give(TaskAssigned(bench.task, spec), ContainerListed(None), AllowedActions(start=True, remove=True))
    return bench


def _prune_before_the_listing(spec: AppSpec) -> Bench:
    bench = Bench(spec)
    bench.running()
    bench.give(EngineUnreachable("refused"), ContainerListed(None), EngineReachable())
    return bench


def _prune_after_the_listing(spec: AppSpec) -> Bench:
    bench = Bench(spec)
    bench.running()
    bench.give(EngineUnreachable("refused"), ProcessExited(), ContainerListed(STOPPED))
    bench.give(ContainerEvent("c1", "destroy"), EngineReachable())
    return bench


def _prune_during_the_start(spec: AppSpec) -> Bench:
    bench = Bench(spec)
    bench.running()
    bench.give(ContainerListed(STOPPED))
    bench.give(OperationFailed(bench.only(StartContainer).number, "no such container", container_gone=True))
    bench.later()
    return bench


@pytest.mark.parametrize("spec", [SPEC, ON_FAILURE, NEVER])
@pytest.mark.parametrize(
    "prune", [_prune_without_daemon, _prune_before_the_listing, _prune_after_the_listing, _prune_during_the_start]
)
def test_a_pruned_container_is_recreated_under_any_restart_policy(
    spec: AppSpec, prune: Callable[[AppSpec], Bench]
) -> None:
    bench = prune(spec)
    assert not bench.status.serves
    # The prune may have removed the image, too.
    bench.give(OperationSucceeded(bench.only(EnsureImage).number, image_id="sha256:1"))
    created = container("created", engine_id="c2", started_at_s=None)
    bench.give(OperationSucceeded(bench.only(CreateContainer).number, created))
    bench.give(OperationSucceeded(bench.only(StartContainer).number, container(engine_id="c2", started_at_s=300.0)))
    assert (bench.status.state, bench.status.engine_id, bench.status.serves) == (TaskState.RUNNING, "c2", True)


def test_a_jobs_pruned_attempt_does_not_run_again() -> None:
    bench = Bench(NEVER)
    bench.task = replace(bench.task, run="run-1")
    bench.running()
    bench.give(ContainerListed(None))
    assert (bench.status.state, bench.status.final) == (TaskState.FAILED, True)
    bench.none(EnsureImage, CreateContainer)


def test_a_jobs_attempt_fails_if_its_engine_stops() -> None:
    bench = Bench(NEVER)
    bench.task = replace(bench.task, run="run-1")
    bench.running()
    bench.give(ContainerListed(STOPPED))
    assert (bench.status.state, bench.status.final, bench.status.message) == (TaskState.FAILED, True, INTERRUPTED)
    bench.none(StartContainer)


def test_a_reported_exit_is_still_an_exit_after_an_engine_restart() -> None:
    bench = Bench(ON_FAILURE)
    bench.running()
    bench.give(ContainerEvent("c1", "die"))
    bench.give(OperationSucceeded(bench.only(InspectContainer).number, container=exited_container(0)))
    assert (bench.status.state, bench.status.final) == (TaskState.COMPLETED, True)
    bench.give(EngineUnreachable("refused"), ContainerListed(STOPPED), EngineReachable())
    assert bench.status.final
    bench.none(StartContainer)


def test_an_engine_that_does_not_respond_consumes_no_restart() -> None:
    """A regression: after a failed start, the exit of the previous run was taken for that of a new one, which caused
    ten restarts a second."""
    bench = Bench(ON_FAILURE)
    bench.running()
    bench.give(ContainerEvent("c1", "die"))
    bench.give(OperationSucceeded(bench.only(InspectContainer).number, container=exited_container(1)))
    for _ in range(20):
        bench.now_s += 100
        bench.give(TimerFired())
        bench.give(OperationFailed(bench.only(StartContainer).number, "refused", not_now=True))
    assert (bench.status.restart_count, bench.status.final) == (1, False)
    # If the container did start, however briefly, that is a run.
    bench.now_s += 100
    bench.give(TimerFired())
    bench.give(
        OperationSucceeded(
            bench.only(StartContainer).number, container=replace(exited_container(1), started_at_s=200.0)
        )
    )
    assert (bench.status.state, bench.status.restart_count) == (TaskState.FAILED, 1)


def test_operations_wait_for_the_engine_and_then_start_at_once() -> None:
    bench = Bench()
    bench.give(AllowedActions(start=True, remove=True), EngineUnreachable("refused"), ContainerListed(None))
    bench.assign()
    bench.none(EnsureImage, CreateContainer)
    assert bench.status.state is TaskState.ASSIGNED
    bench.give(EngineUnreachable("refused"))
    assert bench.status.message == "the container engine does not respond: refused"
    assert bench.only(ReportStatus).status == bench.status
    bench.give(EngineReachable())
    assert bench.only(EnsureImage)

"""Tests the pure state machine of one task, whose reported states never go backwards."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.health_check import HealthCheck, LifecycleAction
from consensus.model.task import DesiredState, Health, Task, TaskState, TaskStatus
from runtime.engine.base import ContainerState
from runtime.health.probe_plan import ContainerChecks, make_probe_plan
from runtime.tasks.lifecycle import TaskLifecycle
from runtime.tasks.lifecycle_effects import (
    CancelOperation,
    CreateContainer,
    Effect,
    EnsureImage,
    Forget,
    InspectContainer,
    Operation,
    Remove,
    ReportRemoved,
    ReportStatus,
    RetryAt,
    StartContainer,
    StartProbes,
    StopContainer,
    StopProbes,
)
from runtime.tasks.lifecycle_inputs import (
    AllowedActions,
    ContainerEvent,
    ContainerListed,
    HealthProbed,
    Input,
    OperationCancelled,
    OperationFailed,
    OperationProgressed,
    OperationSucceeded,
    RegistryCredentialsChanged,
    TaskAssigned,
    TaskUnassigned,
    TimerFired,
)
from runtime.tasks.task_delays import RETRY_LAST_S

SPEC = AppSpec(name="web", image="busybox:local", stop_grace_period="3s")
CHECK = HealthCheck(command="true")
CHECKED = AppSpec(name="web", image="busybox:local", health_check=CHECK)
WITH_LIVENESS = replace(CHECKED, image_volumes="discard")
"""As from a Kubernetes manifest, whose check restarts a container at once."""
ACTIVE = AppSpec(
    name="web",
    image="busybox:local",
    post_start=LifecycleAction(command="true"),
    pre_stop=LifecycleAction(command="true"),
    readiness_check=CHECK,
    drain_timeout="1s",
)
TASK = Task(
    id="web.1.aa",
    app="web",
    slot=1,
    revision=1,
    generation=1,
    created_at_s=0.0,
    node_id="n1",
    status=TaskStatus(state=TaskState.ASSIGNED),
)


def container(status: Any = "running", **more: Any) -> ContainerState:
    values: dict[str, Any] = {
        "engine_id": "c1",
        "name": "hivemind-web.1.aa",
        "image": "busybox:local",
        "labels": {},
        "created_at_s": 1.0,
        "started_at_s": 100.0,
        "address": "172.17.0.2",
        "port_map": {80: 80},
    }
    return ContainerState(status=status, **{**values, **more})


def exited_container(exit_code: int = 1, ran_s: float = 1.0, **more: Any) -> ContainerState:
    return container("exited", exit_code=exit_code, finished_at_s=100.0 + ran_s, **more)


class Bench:
    """A machine, its clock, and the effects so far."""

    def __init__(self, spec: AppSpec = SPEC, status: TaskStatus | None = None) -> None:
        self.lifecycle = TaskLifecycle(TASK.id)
        self.task = TASK if status is None else replace(TASK, status=status)
        self.spec = spec
        self.now_s = 1000.0
        self.effects: list[Effect] = []

    def give(self, *items: Input) -> list[Effect]:
        self.effects = [effect for item in items for effect in self.lifecycle.handle(item, self.now_s)]
        return self.effects

    def assign(self) -> list[Effect]:
        return self.give(TaskAssigned(self.task, self.spec))

    def only[E](self, kind: type[E]) -> E:
        found = [effect for effect in self.effects if isinstance(effect, kind)]
        assert len(found) == 1, self.effects
        return found[0]

    def none(self, *kinds: type[Any]) -> None:
        assert not [effect for effect in self.effects if isinstance(effect, kinds)], self.effects

    def running(self, seen: ContainerState | None = None) -> None:
        """From nothing to a running container."""
        self.give(AllowedActions(True, True), TaskAssigned(self.task, self.spec), ContainerListed(None))
        self.give(OperationSucceeded(self.only(EnsureImage).number, image_id="sha256:1"))
        self.give(
            OperationSucceeded(self.only(CreateContainer).number, container("created", started_at_s=None, address=None))
        )
        self.give(OperationSucceeded(self.only(StartContainer).number, seen or container()))

    def later(self) -> list[Effect]:
        self.now_s = self.only(RetryAt).at_s
        return self.give(TimerFired())

    @property
    def status(self) -> TaskStatus:
        return self.lifecycle.status


def test_a_new_task_is_pulled_created_started_and_reported() -> None:
    bench = Bench()
    bench.running()
    assert bench.status == TaskStatus(
        state=TaskState.RUNNING,
        health=Health.NONE,
        engine_id="c1",
        image_id="sha256:1",
        ip_address="172.17.0.2",
        port_map={80: 80},
        started_at_s=100.0,
    )
    assert bench.only(ReportStatus).status == bench.status


def test_nothing_starts_before_the_first_listing_and_permission() -> None:
    bench = Bench()
    bench.assign()
    bench.none(Operation)  # type: ignore[arg-type]
    bench.give(AllowedActions(True, True))
    assert bench.effects == []
    bench = Bench()
    bench.give(TaskAssigned(TASK, SPEC), ContainerListed(None))
    assert bench.effects == []
    bench.give(AllowedActions(True, False))
    bench.only(EnsureImage)


def test_a_running_container_is_adopted_as_the_same_run() -> None:
    status = TaskStatus(
        state=TaskState.RUNNING,
        restart_count=4,
        health=Health.UNHEALTHY,
        engine_id="c1",
        ip_address="172.17.0.2",
        port_map={80: 80},
        started_at_s=100.0,
    )
    bench = Bench(WITH_LIVENESS, status)
    bench.give(TaskAssigned(bench.task, WITH_LIVENESS), ContainerListed(container()))
    checks = ContainerChecks(health=make_probe_plan(CHECK, container(), None))
    assert bench.effects == [StartProbes(4, checks, Health.UNHEALTHY)]
    assert bench.status == status


def test_a_container_restarted_while_the_daemon_was_down_is_a_new_run() -> None:
    status = TaskStatus(
        state=TaskState.RUNNING, health=Health.HEALTHY, restart_count=4, engine_id="c1", started_at_s=50.0
    )
    bench = Bench(status=status)
    bench.give(TaskAssigned(bench.task, SPEC), ContainerListed(container()))
    assert (bench.status.restart_count, bench.status.started_at_s) == (5, 100.0)


def test_start_times_of_other_versions_are_equal_within_rounding() -> None:
    status = TaskStatus(
        state=TaskState.RUNNING, health=Health.HEALTHY, engine_id="c1", started_at_s=1797610735.8374224, message=""
    )
    bench = Bench(status=status)
    bench.give(TaskAssigned(bench.task, SPEC), ContainerListed(container(started_at_s=1797610735.837422)))
    assert (bench.status.restart_count, bench.status.started_at_s) == (0, 1797610735.8374224)


def test_an_exit_while_the_daemon_was_down_is_reported_and_restarted_when_permitted() -> None:
    status = TaskStatus(state=TaskState.RUNNING, engine_id="c1", started_at_s=100.0)
    bench = Bench(status=status)
    bench.give(TaskAssigned(bench.task, SPEC), ContainerListed(exited_container(137)))
    assert (bench.status.state, bench.status.exit_code) == (TaskState.FAILED, 137)
    bench.later()
    bench.none(StartContainer, ReportStatus)
    bench.give(AllowedActions(True, False))
    assert bench.only(StartContainer).engine_id == "c1"
    assert bench.status.restart_count == 1


@pytest.mark.parametrize(("exit_code", "state"), [(0, TaskState.COMPLETED), (3, TaskState.FAILED)])
def test_an_exit_is_reported_and_the_same_container_restarted(exit_code: int, state: TaskState) -> None:
    bench = Bench()
    bench.running()
    bench.give(ContainerEvent("c1", "die"))
    bench.give(OperationSucceeded(bench.only(InspectContainer).number, exited_container(exit_code)))
    assert bench.status.state is state
    assert bench.status.message == f"exited with code {exit_code}"
    assert bench.status.health is (Health.FAILED if exit_code else Health.UNKNOWN)
    bench.only(StopProbes)
    assert bench.only(RetryAt).at_s == pytest.approx(bench.now_s + 0.1)
    bench.later()
    assert bench.only(StartContainer).engine_id == "c1"
    bench.give(OperationSucceeded(bench.only(StartContainer).number, container(started_at_s=200.0)))
    assert (bench.status.state, bench.status.restart_count) == (TaskState.RUNNING, 1)
    assert (bench.status.message, bench.status.exit_code) == ("", None)


def test_an_exit_before_the_first_inspection_counts_as_a_run() -> None:
    bench = Bench()
    bench.give(AllowedActions(True, True), TaskAssigned(TASK, SPEC), ContainerListed(None))
    bench.give(OperationSucceeded(bench.only(EnsureImage).number, image_id="i"))
    bench.give(OperationSucceeded(bench.only(CreateContainer).number, container("created")))
    bench.give(OperationSucceeded(bench.only(StartContainer).number, exited_container(7)))
    assert (bench.status.state, bench.status.exit_code) == (TaskState.FAILED, 7)
    assert bench.status.started_at_s == exited_container(7).started_at_s


def _crash(bench: Bench, ran_s: float = 0.01) -> float:
    bench.give(ContainerEvent("c1", "die"))
    bench.give(OperationSucceeded(bench.only(InspectContainer).number, exited_container(ran_s=ran_s)))
    pause_s = bench.only(RetryAt).at_s - bench.now_s
    bench.later()
    bench.give(OperationSucceeded(bench.only(StartContainer).number, container(started_at_s=bench.now_s)))
    return pause_s


def test_backoff_doubles_up_to_a_minute_and_is_reset_by_a_long_run() -> None:
    bench = Bench()
    bench.running()
    pauses = [_crash(bench) for _ in range(12)]
    assert pauses[:4] == pytest.approx([0.1, 0.2, 0.4, 0.8])
    assert pauses[-1] == pytest.approx(RETRY_LAST_S)
    assert bench.status.restart_count == 12
    assert _crash(bench, ran_s=11.0) == pytest.approx(0.1)


def test_a_failed_pull_is_reported_once_with_the_engines_message_and_retried() -> None:
    bench = Bench()
    bench.give(AllowedActions(True, True), TaskAssigned(TASK, SPEC), ContainerListed(None))
    bench.give(OperationProgressed(bench.only(EnsureImage).number, "pulling 10 of 20 MiB"))
    assert bench.status.message == "pulling 10 of 20 MiB"
    for attempt in range(3):
        number = bench.lifecycle.operations
        bench.give(OperationFailed(number, "cannot pull busybox:local: no such host"))
        assert bench.status.state is TaskState.FAILED
        assert bench.status.message == "cannot pull busybox:local: no such host"
        assert len([e for e in bench.effects if isinstance(e, ReportStatus)]) == (1 if attempt == 0 else 0)
        bench.later()
        bench.only(EnsureImage)
    assert bench.status.restart_count == 0
    bench.give(OperationSucceeded(bench.lifecycle.operations, image_id="i"))
    assert (bench.status.state, bench.status.restart_count) == (TaskState.STARTING, 1)
    bench.only(CreateContainer)


def test_an_engine_that_does_not_respond_changes_the_message_not_the_state() -> None:
    bench = Bench()
    bench.give(AllowedActions(True, True), TaskAssigned(TASK, SPEC), ContainerListed(None))
    bench.give(OperationFailed(bench.lifecycle.operations, "no answer", not_now=True))
    assert (bench.status.state, bench.status.message) == (TaskState.PREPARING, "no answer")
    bench.later()
    bench.only(EnsureImage)
    bench = Bench()
    bench.running()
    bench.give(ContainerEvent("c1", "die"))
    bench.give(OperationFailed(bench.only(InspectContainer).number, "no answer", not_now=True))
    bench.none(InspectContainer)
    assert bench.status.state is TaskState.RUNNING
    bench.later()
    bench.give(OperationSucceeded(bench.only(InspectContainer).number, container()))
    assert (bench.status.message, bench.status.restart_count) == ("", 0)


def test_a_failed_start_is_a_failed_run() -> None:
    bench = Bench()
    bench.give(
        AllowedActions(True, True), TaskAssigned(TASK, SPEC), ContainerListed(container("created", started_at_s=None))
    )
    bench.give(OperationFailed(bench.only(StartContainer).number, "exec: nosuch: not found"))
    assert (bench.status.state, bench.status.message) == (TaskState.FAILED, "exec: nosuch: not found")
    bench.later()
    bench.only(StartContainer)
    assert bench.status.restart_count == 1


def test_a_container_removed_from_outside_is_created_again() -> None:
    bench = Bench()
    bench.running()
    bench.give(ContainerEvent("c1", "destroy"))
    assert bench.status.state is TaskState.FAILED
    bench.later()
    bench.only(CreateContainer)


def test_a_retired_task_is_stopped_removed_and_reported() -> None:
    bench = Bench()
    bench.running()
    bench.task = replace(bench.task, desired_state=DesiredState.REMOVED)
    bench.assign()
    assert bench.only(StopContainer) == StopContainer(bench.lifecycle.operations, "c1", 3.0)
    assert bench.status.state is TaskState.STOPPING
    bench.give(ContainerEvent("c1", "die"))
    assert bench.effects == []
    bench.give(OperationSucceeded(bench.lifecycle.operations))
    assert bench.status.state is TaskState.STOPPED
    bench.give(OperationSucceeded(bench.only(Remove).number))
    assert bench.effects == [ReportRemoved()]
    bench.assign()
    assert bench.effects == []
    bench.give(TaskUnassigned())
    assert bench.effects == [Forget()]


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_serving_task_with_ports_drains_before_it_is_stopped(is_forgotten: bool) -> None:
    bench = Bench(AppSpec(name="web", image="busybox:local", drain_timeout="5s"))
    bench.running()
    if is_forgotten:
        bench.give(TaskUnassigned())
    else:
        bench.task = replace(bench.task, desired_state=DesiredState.REMOVED)
        bench.assign()
    bench.none(StopContainer)
    assert bench.only(RetryAt).at_s == bench.now_s + 5
    bench.now_s += 4.9
    bench.give(TimerFired())
    bench.none(StopContainer)
    bench.now_s += 0.2
    bench.give(TimerFired())
    bench.only(StopContainer)


def test_a_draining_task_that_ends_is_removed_at_once() -> None:
    bench = Bench(AppSpec(name="web", image="busybox:local", drain_timeout="5s"))
    bench.running()
    bench.task = replace(bench.task, desired_state=DesiredState.REMOVED)
    bench.assign()
    bench.give(ContainerListed(exited_container(0)))
    bench.only(Remove)


def test_a_task_that_must_not_run_twice_does_not_start_without_a_leader() -> None:
    bench = Bench(AppSpec(name="db", image="busybox:local", keep_lost=True))
    bench.give(AllowedActions(start=True, remove=False), TaskAssigned(bench.task, bench.spec), ContainerListed(None))
    bench.none(EnsureImage, CreateContainer)
    bench.give(AllowedActions(start=True, remove=True))
    bench.only(EnsureImage)


def test_replayed_old_tasks_do_not_report_a_lost_container() -> None:
    bench = Bench()
    bench.give(
        TaskAssigned(replace(TASK, status=TaskStatus(state=TaskState.RUNNING, engine_id="c1")), SPEC),
        ContainerListed(None),
    )
    assert bench.status.state is TaskState.RUNNING
    bench.none(EnsureImage)
    bench.give(AllowedActions(True, True))
    bench.only(EnsureImage)


def test_an_observed_removal_is_a_failure() -> None:
    bench = Bench()
    bench.running()
    bench.give(ContainerEvent("c1", "destroy"))
    assert (bench.status.state, bench.status.message) == (
        TaskState.FAILED,
        "the container was removed outside of hivemind",
    )


def test_removal_does_not_wait_for_the_restart_backoff() -> None:
    bench = Bench()
    bench.running()
    bench.give(ContainerEvent("c1", "die"))
    bench.give(OperationSucceeded(bench.only(InspectContainer).number, exited_container()))
    bench.give(TaskUnassigned())
    bench.only(Remove)


def test_a_failed_pull_is_retried_at_once_when_credentials_change() -> None:
    """And with the policy and the namespace of the spec."""
    bench = Bench(replace(SPEC, pull_policy="always", namespace="shop"))
    bench.give(AllowedActions(start=True, remove=True), ContainerListed(None))
    bench.assign()
    pull = bench.only(EnsureImage)
    assert (pull.pull_policy, pull.namespace) == ("always", "shop")
    for _ in range(3):
        bench.give(OperationFailed(bench.lifecycle.operations, "unauthorized"))
        bench.none(EnsureImage)
        bench.give(RegistryCredentialsChanged())
        bench.only(EnsureImage)
        assert bench.status.message == "unauthorized"
    bench.give(RegistryCredentialsChanged())
    bench.none(EnsureImage)


def test_a_pull_is_cancelled_when_the_task_is_no_longer_wanted() -> None:
    bench = Bench()
    bench.give(AllowedActions(True, True), TaskAssigned(TASK, SPEC), ContainerListed(None))
    number = bench.only(EnsureImage).number
    bench.give(TaskAssigned(replace(TASK, desired_state=DesiredState.REMOVED), SPEC))
    assert bench.effects == [CancelOperation(number)]
    bench.give(OperationCancelled(number))
    assert bench.effects == [ReportRemoved()]


def test_unknown_containers_are_removed_only_when_permitted() -> None:
    bench = Bench()
    bench.give(ContainerListed(container()), AllowedActions(True, False))
    assert bench.effects == []
    bench.give(AllowedActions(True, True))
    assert bench.only(StopContainer).grace_s is None


def test_results_of_an_earlier_runs_probes_are_ignored() -> None:
    bench = Bench(CHECKED)
    bench.running()
    assert bench.status.health is Health.STARTING
    bench.give(HealthProbed(1, Health.HEALTHY))
    assert bench.status.health is Health.STARTING
    bench.give(HealthProbed(0, Health.HEALTHY))
    assert bench.status.health is Health.HEALTHY


def test_a_late_report_of_an_earlier_daemon_is_superseded_by_a_new_run() -> None:
    bench = Bench()
    bench.running()
    late = TaskStatus(state=TaskState.FAILED, restart_count=0)
    bench.give(TaskAssigned(replace(TASK, status=late), SPEC))
    assert (bench.status.state, bench.status.restart_count) == (TaskState.RUNNING, 1)
    assert bench.only(ReportStatus).status.follows(late)


def test_a_replayed_log_changes_neither_runs_nor_health() -> None:
    """A race: the container is in its fourth run while the replica replays the task's statuses from the beginning."""
    bench = Bench(CHECKED)
    now = TaskStatus(
        state=TaskState.RUNNING,
        restart_count=3,
        health=Health.HEALTHY,
        engine_id="c1",
        ip_address="172.17.0.2",
        port_map={80: 80},
        started_at_s=100.0,
    )
    bench.give(ContainerListed(container()))
    for status in (
        TASK.status,
        TaskStatus(state=TaskState.RUNNING, started_at_s=50.0, health=Health.HEALTHY),
        TaskStatus(state=TaskState.FAILED, restart_count=2),
        replace(now, health=Health.STARTING),
        now,
    ):
        bench.give(TaskAssigned(replace(TASK, status=status), CHECKED))
        bench.none(ReportStatus)
    bench.give(AllowedActions(True, True))
    assert bench.effects == []
    assert bench.status == now


_STATES = st.sampled_from(
    [None, container("created", started_at_s=None), container(), exited_container(0), exited_container(2)]
)
_RETIRED = replace(TASK, desired_state=DesiredState.REMOVED)
_INPUTS = st.one_of(
    st.sampled_from(
        [
            *(TaskAssigned(task, spec) for task in (TASK, _RETIRED) for spec in (SPEC, ACTIVE)),
            TaskUnassigned(),
            TimerFired(),
        ]
    ),
    st.sampled_from([ContainerEvent("c1", action) for action in ("start", "die", "destroy", "oom", "pause")]),
    st.builds(ContainerListed, _STATES),
    st.sampled_from([AllowedActions(True, True), AllowedActions(False, False), AllowedActions(True, False)]),
    st.builds(
        HealthProbed, st.integers(0, 2), st.sampled_from(Health), st.sampled_from(["", "post_start: exit code 1"])
    ),
    st.tuples(st.just("ok"), _STATES),
    st.tuples(st.just("fail"), st.booleans(), st.booleans()),
)


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(
    st.lists(_INPUTS, max_size=40), st.sampled_from([TASK, replace(TASK, status=TaskStatus(state=TaskState.FAILED))])
)
def test_invariants_hold_for_random_inputs(items: list[Any], task: Task) -> None:
    """The state never goes back, at most one operation is outstanding, and a removed task causes no more effects."""
    lifecycle = TaskLifecycle(TASK.id)
    now_s = 0.0
    outstanding: Operation | None = None
    last: TaskStatus | None = None

    def give(item: Input) -> None:
        nonlocal outstanding, last
        if isinstance(item, OperationSucceeded | OperationFailed | OperationCancelled):
            outstanding = None
        for effect in lifecycle.handle(item, now_s):
            if isinstance(effect, Operation):
                assert outstanding is None
                outstanding = effect
            elif isinstance(effect, ReportStatus):
                assert last is None or effect.status.follows(last)
                last = effect.status

    def answer(seen: ContainerState | None) -> None:
        assert outstanding is not None
        number = outstanding.number
        if isinstance(outstanding, EnsureImage):
            give(OperationSucceeded(number, image_id="i"))
        elif isinstance(outstanding, StopContainer | Remove):
            give(OperationSucceeded(number))
        else:
            give(OperationSucceeded(number, seen or container()))

    for item in items:
        now_s += 1.0
        match item:
            case ("ok", seen):
                if outstanding is not None:
                    answer(seen)
            case ("fail", down, gone):
                if outstanding is not None:
                    give(OperationFailed(outstanding.number, "no", not_now=down, container_gone=gone))
            case TaskAssigned(given_task, spec):
                give(TaskAssigned(replace(given_task, status=task.status if last is None else last), spec))
            case _:
                give(item)
    give(AllowedActions(True, True))
    give(TaskUnassigned())
    if outstanding is None:
        give(ContainerListed(lifecycle.container))
    for _ in range(10):
        now_s += 100.0
        if isinstance(outstanding, EnsureImage):
            give(OperationCancelled(outstanding.number))
        elif outstanding is not None:
            answer(container())
        give(TimerFired())
    if outstanding is None and lifecycle.container is None:
        give(ContainerListed(None))
    assert outstanding is None
    assert lifecycle.container is None
    assert Forget() in lifecycle.handle(TimerFired(), now_s)


class TestAttempts:
    """An attempt of a job's run starts only once, however it ends. Its container stays until the run is forgotten."""

    def bench(self) -> Bench:
        bench = Bench()
        bench.task = replace(TASK, run="backup-1")
        return bench

    def test_an_attempt_that_ended_is_not_started_again(self) -> None:
        for exit_code, state in ((0, TaskState.COMPLETED), (3, TaskState.FAILED)):
            bench = self.bench()
            bench.running()
            bench.give(ContainerEvent("c1", "die"))
            bench.give(OperationSucceeded(bench.only(InspectContainer).number, exited_container(exit_code)))
            assert bench.only(ReportStatus).status.state is state
            assert bench.only(ReportStatus).status.exit_code == exit_code
            bench.now_s += 100
            bench.give(TimerFired(), ContainerListed(exited_container(exit_code)))
            bench.none(StartContainer, CreateContainer, Remove)

    def test_an_attempt_that_ran_is_not_started_again_by_a_new_daemon(self) -> None:
        for reported in (TaskState.ASSIGNED, TaskState.PREPARING, TaskState.STARTING, TaskState.RUNNING):
            bench = self.bench()
            bench.task = replace(bench.task, status=TaskStatus(state=reported))
            bench.give(AllowedActions(True, True), TaskAssigned(bench.task, SPEC), ContainerListed(exited_container(0)))
            bench.none(StartContainer, CreateContainer)
            assert bench.lifecycle.status.state is TaskState.COMPLETED, reported

    def test_a_failed_pull_ends_the_attempt(self) -> None:
        bench = self.bench()
        bench.give(AllowedActions(True, True), TaskAssigned(bench.task, SPEC), ContainerListed(None))
        bench.give(OperationFailed(bench.only(EnsureImage).number, "no such image"))
        assert bench.lifecycle.status.state is TaskState.FAILED
        bench.now_s += 100
        bench.give(TimerFired())
        bench.none(EnsureImage, CreateContainer)

    def test_an_attempt_waits_for_a_leader(self) -> None:
        bench = self.bench()
        bench.give(AllowedActions(start=True, remove=False), TaskAssigned(bench.task, SPEC), ContainerListed(None))
        bench.none(EnsureImage)
        bench.give(AllowedActions(start=True, remove=True))
        bench.only(EnsureImage)

    def test_a_stopped_attempt_keeps_its_container_until_it_is_forgotten(self) -> None:
        bench = self.bench()
        bench.running()
        bench.task = replace(bench.task, desired_state=DesiredState.STOPPED)
        bench.assign()
        bench.give(OperationSucceeded(bench.only(StopContainer).number))
        assert bench.lifecycle.status.state is TaskState.STOPPED
        bench.none(Remove, ReportRemoved)
        bench.task = replace(bench.task, desired_state=DesiredState.REMOVED)
        bench.assign()
        bench.give(OperationSucceeded(bench.only(Remove).number))
        bench.only(ReportRemoved)

"""Drives the state machines of this node's tasks: feeds them inputs and performs the effects they return."""

import math
from collections.abc import Awaitable, Callable, Iterator
from typing import assert_never

import structlog
import trio
from msgspec.structs import replace

from consensus.model.task import NETWORK_HOLDER, Health, TaskState
from consensus.model.task_wait_reasons import AwaitsWriter, format_wait_reason
from runtime import labels
from runtime.health.aggregation import HealthVerdict
from runtime.health.probe_plan import ResolvedLifecycleAction
from runtime.health.prober import NO_CHECK, Prober, run_probe_safely
from runtime.supervision.error_boundary import catch_and_report, explain_unexpected_error, report_error
from runtime.tasks.engine_operations import EngineOperationRunner
from runtime.tasks.lifecycle import TaskLifecycle
from runtime.tasks.lifecycle_effects import (
    CancelOperation,
    CreateContainer,
    Effect,
    EnsureImage,
    Forget,
    InspectContainer,
    Operation,
    RecordHealthFailure,
    Remove,
    ReportRemoved,
    ReportStatus,
    RetryAt,
    StartContainer,
    StartListeningPortsMonitor,
    StartPortCheck,
    StartProbes,
    StopContainer,
    StopPortCheck,
    StopProbes,
    StopServiceProbes,
)
from runtime.tasks.lifecycle_inputs import (
    AllowedActions,
    ContainerListed,
    EngineReachable,
    EngineUnreachable,
    HealthProbed,
    Input,
    ListeningPortsChecked,
    OperationCancelled,
    OperationFailed,
    OperationProgressed,
    PortsProbed,
    RegistryCredentialsChanged,
    TaskAssigned,
    TaskUnassigned,
    TimerFired,
)
from runtime.tasks.replica_coordinator import ReplicaCoordinator
from runtime.tasks.status_reporter import StatusReporter
from runtime.volumes.mounting.writer_lock import VolumeWriterLock

log = structlog.get_logger()

MIN_GRACE_S = 2.0
"""Minimum time between the stop signal and the kill if `pre_stop` used up the grace period, as in Kubernetes."""
_RECHECK_WRITERS_S = 5.0
RETRY_AFTER_ERROR_S = 5.0
"""Delay before a lifecycle that raised an exception is retried."""


class TaskDriver:
    """Runs one lifecycle (state machine) for each task that is assigned to this node or has a container here.

    Operations, probes and timers run in `nursery`, and the lifecycles use trio's clock. `drain` waits until a departing
    replica has finished its requests and may be stopped.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        operations: EngineOperationRunner,
        prober: Prober,
        reporter: StatusReporter,
        turns: VolumeWriterLock,
        drain: Callable[[str], Awaitable[None]] | None = None,
    ) -> None:
        self._drain = drain
        self._nursery = nursery
        self._turns = turns
        self._unwanted_changed = trio.Event()
        self._awaiting_volume: set[str] = set()
        self._retrying: set[TaskLifecycle] = set()
        self._operations = operations
        self._prober = prober
        self._reporter = reporter
        self._lifecycles: dict[str, TaskLifecycle] = {}
        self._scopes: dict[tuple[str, int], trio.CancelScope] = {}
        self._permitted = AllowedActions(start=False, remove=False)
        self._listed = False
        self._engine_problem: str | None = None
        self._replicas = ReplicaCoordinator(nursery, self, operations, reporter)
        nursery.start_soon(self._replicas.run)

    def __iter__(self) -> Iterator[TaskLifecycle]:
        return iter(list(self._lifecycles.values()))

    def __contains__(self, task_id: str) -> bool:
        return task_id in self._lifecycles

    def get(self, task_id: str) -> TaskLifecycle | None:
        return self._lifecycles.get(task_id)

    def send_to_lifecycle(self, task_id: str, item: Input) -> None:
        """Feed an input to the task's lifecycle, creating it if necessary, and perform the resulting effects."""
        if isinstance(item, ContainerListed) and labels.side_container_name(task_id) == NETWORK_HOLDER:
            # An earlier daemon may have created a network holder (pause container) for a replica whose spec needs none.
            self._replicas.add_pause_container(labels.get_parent_task_id(task_id))
        lifecycle = self._lifecycles.get(task_id)
        if lifecycle is None:
            lifecycle = self._lifecycles[task_id] = TaskLifecycle(task_id)
            self._step_lifecycle(lifecycle, self._permitted)
            if self._engine_problem is not None:
                self._step_lifecycle(lifecycle, EngineUnreachable(self._engine_problem))
            self._step_lifecycle(lifecycle, item)
            if self._listed and not isinstance(item, ContainerListed):
                # The first listing showed no container of this task, and none was created since.
                self._step_lifecycle(lifecycle, ContainerListed(None))
        else:
            self._step_lifecycle(lifecycle, item)
        if isinstance(item, TaskAssigned | TaskUnassigned) and not labels.is_side_container(task_id):
            with catch_and_report(f"container {task_id}"):
                self._replicas.forward_input_to_side_containers(task_id, item)

    def restart_lifecycle(self, task_id: str, desired: TaskAssigned) -> None:
        """Restart an exited container by replacing its lifecycle with a new one."""
        before = self._lifecycles[task_id]
        lifecycle = self._lifecycles[task_id] = TaskLifecycle(task_id)
        # Feed the permissions last, so that the lifecycle does nothing until it knows the whole situation.
        self._step_lifecycle(lifecycle, ContainerListed(before.container))
        self._step_lifecycle(lifecycle, desired)
        if self._engine_problem is not None:
            self._step_lifecycle(lifecycle, EngineUnreachable(self._engine_problem))
        self._step_lifecycle(lifecycle, self._permitted)

    def send_if_lifecycle_current(self, lifecycle: TaskLifecycle, item: Input) -> None:
        """Feed an input to `lifecycle`, unless it has been discarded in the meantime."""
        if self._lifecycles.get(lifecycle.task_id) is lifecycle:
            self._step_lifecycle(lifecycle, item)

    def set_allowed_actions(self, permitted: AllowedActions) -> None:
        self._permitted = permitted
        for lifecycle in self:
            self._step_lifecycle(lifecycle, permitted)

    def on_engine_unreachable(self, reason: str) -> None:
        """Record that the engine is unreachable. No new operations start until `on_engine_reachable` is called."""
        self._engine_problem = reason
        for lifecycle in self:
            self._step_lifecycle(lifecycle, EngineUnreachable(reason))

    def on_engine_reachable(self) -> None:
        self._engine_problem = None
        for lifecycle in self:
            self._step_lifecycle(lifecycle, EngineReachable())

    def retry_failed_pulls(self) -> None:
        """Retry failed pulls immediately, because registry credentials may have changed."""
        for lifecycle in self:
            if lifecycle.status.state is TaskState.FAILED:
                self._step_lifecycle(lifecycle, RegistryCredentialsChanged())

    def mark_containers_listed(self) -> None:
        """Record that the engine's containers have been listed, so a task without a known container has none."""
        self._listed = True

    def _step_lifecycle(self, lifecycle: TaskLifecycle, item: Input) -> None:
        before = lifecycle.status
        try:
            effects = lifecycle.handle(item, trio.current_time())
        except Exception as error:
            report_error(f"container {lifecycle.task_id}", error)
            effects = lifecycle.recover_effects(explain_unexpected_error(error))
            if lifecycle not in self._retrying:
                self._retrying.add(lifecycle)
                self._nursery.start_soon(self._retry_after_error, lifecycle)
        for effect in effects:
            try:
                self._perform_effect(lifecycle, effect)
            except Exception as error:
                report_error(f"container {lifecycle.task_id}", error)
        if lifecycle.status.state is TaskState.FAILED and lifecycle.status != before:
            log.warning("task_failed", task=lifecycle.task_id, reason=lifecycle.status.message)
        if not lifecycle.wanted:
            self._unwanted_changed.set()
            self._unwanted_changed = trio.Event()
        self._replicas.mark_changed(lifecycle.task_id)

    def _perform_effect(self, lifecycle: TaskLifecycle, effect: Effect) -> None:
        task_id = lifecycle.task_id
        match effect:
            case EnsureImage() | CreateContainer() | StartContainer() | InspectContainer() | StopContainer() | Remove():
                scope = self._scopes[task_id, effect.number] = trio.CancelScope()
                self._nursery.start_soon(self._run_operation, lifecycle, effect, scope)
            case CancelOperation(number):
                self._scopes[task_id, number].cancel()
            case RetryAt(at_s):
                self._nursery.start_soon(self._fire_timer_at, lifecycle, at_s)
            case StartProbes():
                self._start_probes(lifecycle, effect)
            case StartPortCheck():
                self._start_port_check(lifecycle, effect)
            case StartListeningPortsMonitor(container, wait):
                self._prober.start_listener_check(
                    self._nursery,
                    task_id,
                    container,
                    wait,
                    lambda result: self._step_lifecycle(lifecycle, ListeningPortsChecked(result)),
                )
            case StopPortCheck():
                self._prober.stop_port_check(task_id)
            case StopProbes():
                self._prober.stop_checks(task_id)
            case StopServiceProbes(service):
                self._prober.stop_service_check(task_id, service)
            case RecordHealthFailure(message):
                self._prober.record_without_probe(task_id, Health.FAILED, message)
            case ReportStatus():
                self._replicas.report(task_id, effect)
            case ReportRemoved():
                self._replicas.report_removed(task_id)
            case Forget():
                # A late timer can make a forgotten lifecycle return Forget again, when its task has a new lifecycle.
                if self._lifecycles.get(task_id) is lifecycle:
                    del self._lifecycles[task_id]
                    self._operations.record_task_removed(labels.get_parent_task_id(task_id))
                    self._prober.forget_task(task_id)
                    self._reporter.discard_task_reports(task_id)
            case _:
                assert_never(effect)

    def _start_probes(self, lifecycle: TaskLifecycle, effect: StartProbes) -> None:
        run, service = effect.restart_count, effect.service
        if effect.checks is None:
            self._prober.record_without_probe(lifecycle.task_id, effect.health, effect.message or NO_CHECK)
            return
        self._prober.start_checks(
            self._nursery,
            lifecycle.task_id,
            effect.checks,
            since=HealthVerdict(effect.health, effect.message, effect.findings),
            changed=lambda new: self._step_lifecycle(
                lifecycle, HealthProbed(run, new.health, new.message, service, new.findings)
            ),
            service=service,
        )

    def _start_port_check(self, lifecycle: TaskLifecycle, effect: StartPortCheck) -> None:
        self._prober.start_port_check(
            self._nursery,
            lifecycle.task_id,
            effect.target,
            effect.container,
            serves=effect.serves,
            changed=lambda new: self._step_lifecycle(
                lifecycle, PortsProbed(effect.restart_count, new.health, new.message, new.findings)
            ),
        )

    async def _run_operation(self, lifecycle: TaskLifecycle, operation: Operation, scope: trio.CancelScope) -> None:
        answer: Input = OperationCancelled(operation.number)
        with scope:
            try:
                answer = await self._perform_when_allowed(lifecycle, operation) or answer
            except Exception as error:
                report_error(f"container {lifecycle.task_id}", error)
                self._awaiting_volume.discard(lifecycle.task_id)
                # The error is not the container's fault, so it must not count against the restart policy.
                answer = OperationFailed(operation.number, explain_unexpected_error(error), unready=True)
        del self._scopes[lifecycle.task_id, operation.number]
        self._step_lifecycle(lifecycle, answer)

    async def _perform_when_allowed(self, lifecycle: TaskLifecycle, operation: Operation) -> Input | None:
        """Wait until the operation is allowed, and perform it. Return None if the task should no longer run."""
        turn = await self._replicas.wait_for_turn(lifecycle, operation)
        if isinstance(turn, StopContainer) and self._drain is not None and not lifecycle.wanted:
            with catch_and_report(f"container {lifecycle.task_id}"):
                await self._drain(lifecycle.task_id)
        if isinstance(turn, StopContainer) and turn.pre_stop is not None:
            turn = await self._run_pre_stop(lifecycle.task_id, turn, turn.pre_stop)
        if turn is None or isinstance(turn, OperationFailed):
            return turn
        if isinstance(turn, StartContainer) and not await self._wait_for_volume_write_access(
            lifecycle, operation.number
        ):
            return None
        if isinstance(turn, StopContainer | Remove):
            await self._operations.fences.wait_until_stop_allowed(lifecycle.task_id)
        return await self._operations.perform(turn, lambda progress: self._step_lifecycle(lifecycle, progress))

    async def _run_pre_stop(self, task_id: str, stop: StopContainer, action: ResolvedLifecycleAction) -> StopContainer:
        """Run the pre-stop hook, and return `stop` with the remaining grace period.

        A failure does not prevent the stop.
        """
        assert stop.grace_s is not None
        started_at_s = trio.current_time()
        result = await run_probe_safely(task_id, self._prober.probes.run(action))
        if result is not None and not result.passed:
            log.warning("pre_stop_failed", task=task_id, reason=result.message)
        rest_s = stop.grace_s - (trio.current_time() - started_at_s)
        return replace(stop, grace_s=max(rest_s, min(stop.grace_s, MIN_GRACE_S)), pre_stop=None)

    async def _wait_for_volume_write_access(self, lifecycle: TaskLifecycle, number: int) -> bool:
        """Wait until the task may write to its volumes. Return False if the task should no longer run."""
        self._awaiting_volume.add(lifecycle.task_id)
        while (
            lifecycle.wanted
            and (other := self._turns.before(lifecycle, self._list_possible_volume_writers())) is not None
        ):
            wait = AwaitsWriter(labels.get_parent_task_id(other.task_id))
            self._step_lifecycle(lifecycle, OperationProgressed(number, format_wait_reason(wait), wait))
            # Poll, because a later deploy may allow two running tasks to share the volume without changing either task.
            with trio.move_on_after(_RECHECK_WRITERS_S if other.wanted else math.inf):
                await self._unwanted_changed.wait()
        self._awaiting_volume.discard(lifecycle.task_id)
        return lifecycle.wanted

    def _list_possible_volume_writers(self) -> list[TaskLifecycle]:
        """Return the lifecycles whose containers may be writing to volumes: all except those waiting for a volume."""
        return [lifecycle for task_id, lifecycle in self._lifecycles.items() if task_id not in self._awaiting_volume]

    async def _retry_after_error(self, lifecycle: TaskLifecycle) -> None:
        await trio.sleep(RETRY_AFTER_ERROR_S)
        self._retrying.discard(lifecycle)
        self.send_if_lifecycle_current(lifecycle, TimerFired())

    async def _fire_timer_at(self, lifecycle: TaskLifecycle, at_s: float) -> None:
        await trio.sleep_until(at_s)
        self._step_lifecycle(lifecycle, TimerFired())

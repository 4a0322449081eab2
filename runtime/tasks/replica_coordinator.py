"""Runs replicas with several containers: holds back each start and stop until it is that container's turn."""

from typing import Protocol

import structlog
import trio
from msgspec.structs import replace

from consensus.commands import TaskReport
from consensus.model.task import NETWORK_HOLDER, DesiredState, TaskStatus
from runtime import labels
from runtime.engine.base import ContainerState
from runtime.supervision.error_boundary import catch_and_report
from runtime.tasks.container_order import (
    AWAITS_CONTAINER,
    MAIN,
    ContainerStartStopOrder,
    NetworkNamespace,
    RerunInitContainer,
    StopForRestart,
)
from runtime.tasks.engine_operations import EngineOperationRunner
from runtime.tasks.lifecycle import TaskLifecycle
from runtime.tasks.lifecycle_effects import (
    CreateContainer,
    Operation,
    Remove,
    ReportStatus,
    StartContainer,
    StopContainer,
)
from runtime.tasks.lifecycle_inputs import (
    ContainerEvent,
    Input,
    OperationFailed,
    OperationProgressed,
    OperationSucceeded,
    TaskAssigned,
    TaskUnassigned,
)
from runtime.tasks.sidecar_specs import needs_pause_container
from runtime.tasks.status_reporter import StatusReporter

log = structlog.get_logger()


class Lifecycles(Protocol):
    """The lifecycles of all of this node's containers, by task id; see `TaskDriver`."""

    def get(self, task_id: str) -> TaskLifecycle | None: ...
    def send_to_lifecycle(self, task_id: str, item: Input) -> None: ...
    def restart_lifecycle(self, task_id: str, desired: TaskAssigned) -> None:
        """Restart an exited container by replacing its lifecycle with a new one."""


class _TrackedReplica:
    """The tracked state of one multi-container replica.

    `removed` means that the main container is gone, but this has not been reported to the cluster yet.
    """

    def __init__(self, desired: TaskAssigned) -> None:
        self.replica = ContainerStartStopOrder(desired)
        self.reports: dict[str, ReportStatus] = {}
        self.reported: TaskReport | None = None
        self.ended = False
        self.cut_off = False
        self.removed = False


class ReplicaCoordinator:
    """Coordinates the containers of this node's multi-container replicas.

    Single-container replicas that need no holder (the pause container that owns the network namespace) are passed
    straight through. However, a fence must be installed in a namespace before a container starts in it. A
    single-container replica therefore gets a holder at the first start that needs a fence, and keeps it.
    """

    def __init__(
        self, nursery: trio.Nursery, lifecycles: Lifecycles, operations: EngineOperationRunner, reporter: StatusReporter
    ) -> None:
        self._nursery = nursery
        self._lifecycles = lifecycles
        self._operations = operations
        self._reporter = reporter
        self._kept: dict[str, _TrackedReplica] = {}
        # The replicas with volumes that have no holder.
        self._single: dict[str, TaskAssigned] = {}
        self._changed: dict[str, None] = {}
        self._news = trio.Event()
        self._looked = trio.Event()
        self._halting: set[str] = set()

    def forward_input_to_side_containers(self, task_id: str, item: TaskAssigned | TaskUnassigned) -> None:
        """Pass `item`, which the main container's lifecycle has received, on to the replica's other containers."""
        kept = self._kept.get(task_id)
        if isinstance(item, TaskAssigned):
            if kept is None:
                if (
                    not needs_pause_container(item.spec)
                    and self._lifecycles.get(labels.side_container_id(task_id, NETWORK_HOLDER)) is None
                ):
                    if item.spec.volumes:
                        self._single[task_id] = item
                    return
                self._single.pop(task_id, None)
                kept = self._kept[task_id] = _TrackedReplica(item)
            kept.replica.set_desired_state(item)
            self._assign_side_containers(kept)
        elif kept is None:
            self._single.pop(task_id, None)
        else:
            for name in kept.replica.specs:
                if self._lifecycles.get(kept.replica.get_lifecycle_id(name)) is not None:
                    self._lifecycles.send_to_lifecycle(kept.replica.get_lifecycle_id(name), item)
            self.mark_changed(task_id)

    def add_pause_container(self, task_id: str) -> None:
        """Add a holder container to a replica with volumes, unless it already has one."""
        if (desired := self._single.pop(task_id, None)) is not None:
            kept = self._kept[task_id] = _TrackedReplica(desired)
            self._assign_side_containers(kept)
            self.mark_changed(task_id)

    def _assign_side_containers(self, kept: _TrackedReplica) -> None:
        replica, main = kept.replica, self._lifecycles.get(kept.replica.desired.task.id)
        kept.ended = main is not None and main.status.final
        for name in replica.specs:
            lifecycle = self._lifecycles.get(replica.get_lifecycle_id(name))
            if lifecycle is None and replica.desired.task.desired_state is not DesiredState.RUNNING:
                continue
            desired = replica.make_side_container_assignment(name, main_ended=kept.ended)
            self._lifecycles.send_to_lifecycle(desired.task.id, desired)

    def mark_changed(self, task_id: str) -> None:
        """Schedule a replica for reconciliation, because the lifecycle of one of its containers received an input."""
        if self._kept and (task_id := labels.get_parent_task_id(task_id)) in self._kept:
            self._changed[task_id] = None
            self._news.set()

    async def run(self) -> None:
        """Reconcile the replicas that have changed, until cancelled."""
        while True:
            await self._news.wait()
            self._news = trio.Event()
            changed, self._changed = self._changed, {}
            for task_id in changed:
                if task_id in self._kept:
                    with catch_and_report(f"container {task_id}"):
                        self._reconcile(task_id, self._kept[task_id])
            self._looked.set()
            self._looked = trio.Event()

    def _reconcile(self, task_id: str, kept: _TrackedReplica) -> None:
        members = self._map_lifecycles(kept.replica)
        main = members.get(MAIN)
        if main is not None and main.status.final is not kept.ended:
            self._assign_side_containers(kept)
        for step in kept.replica.plan_restarts_for_new_network(members):
            match step:
                case RerunInitContainer(name):
                    status = TaskStatus(restart_count=members[name].status.restart_count + 1)
                    desired = kept.replica.make_side_container_assignment(name, main_ended=False)
                    desired = replace(desired, task=replace(desired.task, status=status))
                    self._lifecycles.restart_lifecycle(desired.task.id, desired)
                case StopForRestart(name, engine_id) if engine_id not in self._halting:
                    self._halting.add(engine_id)
                    self._nursery.start_soon(self._stop_for_restart, kept.replica.get_lifecycle_id(name), engine_id)
        if kept.replica.has_lost_network(members) is not kept.cut_off:
            self._report_replica_status(kept)
        if members.keys() <= {MAIN}:
            if kept.removed:
                self._reporter.queue_removal(task_id)
            if kept.removed or main is None:
                del self._kept[task_id]

    def _map_lifecycles(self, replica: ContainerStartStopOrder) -> dict[str, TaskLifecycle]:
        lifecycles = {name: self._lifecycles.get(replica.get_lifecycle_id(name)) for name in (*replica.specs, MAIN)}
        return {name: lifecycle for name, lifecycle in lifecycles.items() if lifecycle is not None}

    async def _stop_for_restart(self, task_id: str, engine_id: str) -> None:
        """Stop a container whose network is gone. Its lifecycle then restarts it."""
        log.info("network_gone", container=task_id)
        answer = None
        with catch_and_report(f"container {task_id}"):
            answer = await self._operations.perform(StopContainer(0, engine_id, None), lambda _: None)
        self._halting.discard(engine_id)
        if isinstance(answer, OperationSucceeded) and self._lifecycles.get(task_id) is not None:
            self._lifecycles.send_to_lifecycle(task_id, ContainerEvent(engine_id, "die"))

    # -- turns

    async def wait_for_turn(self, lifecycle: TaskLifecycle, operation: Operation) -> Operation | OperationFailed | None:
        """Wait until the replica's start and stop order allows the operation.

        Return the operation, with the network to join filled in. Return None if the container should no longer run, or
        `OperationFailed` if a container that must start before it has failed permanently.
        """
        if isinstance(operation, CreateContainer | StartContainer) and self._operations.fences.needs_pause_container(
            operation.spec
        ):
            self.add_pause_container(lifecycle.task_id)
        kept = self._kept.get(labels.get_parent_task_id(lifecycle.task_id))
        if kept is None or not isinstance(operation, CreateContainer | StartContainer | StopContainer):
            return operation
        replica, name = kept.replica, lifecycle.task_id.removeprefix(kept.replica.get_lifecycle_id(MAIN))[1:]
        if isinstance(operation, StopContainer):
            while not lifecycle.wanted and replica.must_wait_to_stop(name, self._map_lifecycles(replica)):
                await self._looked.wait()
            return operation
        last = ""
        while lifecycle.wanted:
            awaited = replica.find_start_blocker(name, self._map_lifecycles(replica))
            if awaited is None:
                return await self._attach_network(lifecycle, operation, replica, name)
            if awaited.final:
                return OperationFailed(operation.number, awaited.message, final=True, findings=AWAITS_CONTAINER)
            if awaited.message != last:
                last = awaited.message
                self._lifecycles.send_to_lifecycle(
                    lifecycle.task_id, OperationProgressed(operation.number, last, findings=AWAITS_CONTAINER)
                )
            await self._looked.wait()
        return None

    async def _attach_network(
        self,
        lifecycle: TaskLifecycle,
        operation: CreateContainer | StartContainer,
        replica: ContainerStartStopOrder,
        name: str,
    ) -> Operation | OperationFailed:
        """Return the operation with the network that the container must join.

        A container keeps the network that it was created with, and the address in its environment. If either has
        changed, the container is recreated.
        """
        network = replica.join(name)
        if network is None:
            return operation
        if isinstance(operation, CreateContainer):
            return replace(operation, network_of=network.engine_id, address=network.address)
        if lifecycle.container is None or _matches_network(lifecycle.container, network):
            return operation
        number, desired = operation.number, replica.desired
        if name != MAIN:
            desired = replica.make_side_container_assignment(name, main_ended=False)
        log.info("container_recreated", container=lifecycle.task_id, reason="its network or address has changed")
        removed = await self._operations.perform(Remove(number, operation.engine_id), lambda _: None)
        if isinstance(removed, OperationFailed) and not removed.container_gone:
            return removed
        create = CreateContainer(number, desired.task, desired.spec, network.engine_id, network.address)
        created = await self._operations.perform(create, lambda _: None)
        if isinstance(created, OperationFailed):
            return replace(created, container_gone=True)
        assert created.container is not None
        return replace(operation, engine_id=created.container.engine_id)

    # -- reports

    def report(self, task_id: str, report: ReportStatus) -> None:
        """Record one container's status, and report the combined status of its replica."""
        kept = self._kept.get(labels.get_parent_task_id(task_id))
        if kept is None:
            self._reporter.put(task_id, report.status, report.waits_for)
            return
        kept.reports[task_id] = report
        self._report_replica_status(kept)

    def _report_replica_status(self, kept: _TrackedReplica) -> None:
        members = self._map_lifecycles(kept.replica)
        kept.cut_off = kept.replica.has_lost_network(members)
        if MAIN not in members or kept.removed:
            return
        task = kept.replica.desired.task
        waits_for = next((each.waits_for for each in kept.reports.values() if each.waits_for is not None), None)
        report = TaskReport(task.id, members[MAIN].status, waits_for, kept.replica.map_side_container_statuses(members))
        if report != (kept.reported or TaskReport(task.id, task.status, None, task.containers)):
            kept.reported = report
            self._reporter.put(task.id, report.status, waits_for, report.containers)

    def report_removed(self, task_id: str) -> None:
        """Report the removal of a replica once all its containers are gone."""
        kept = self._kept.get(task_id)
        if kept is not None:
            kept.removed = True
            self.mark_changed(task_id)
        elif labels.is_side_container(task_id):
            self._lifecycles.send_to_lifecycle(task_id, TaskUnassigned())
        else:
            self._reporter.queue_removal(task_id)


def _matches_network(container: ContainerState, network: NetworkNamespace) -> bool:
    address = container.labels.get(labels.ADDRESS)
    return container.network_of == network.engine_id and address in (None, network.address)

"""The leader's controller that creates and deletes cloud machines to match the replicated state.

Each machine has its own task, which retries the step for the machine's phase until it succeeds:

pending   request the machine from the provider; if a response was lost, first search for it by tag
created   wait for it to join the cluster; delete it if that times out
deleting  drain its node, let the node leave, delete the machine, and wait until the provider no longer lists it
failed    remove the record after a day
"""

import random
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import chain, repeat

import structlog
import trio
from msgspec import Struct

from api.interfaces.cloud_types import CloudAway, CloudError, CloudMissing, CloudRefusal, Instance
from consensus.commands import (
    AnyCommand,
    DeleteCloudMachine,
    ForgetCloudMachine,
    RemoveNode,
    ReportCloudMachine,
    SetMaintenance,
)
from consensus.model.cloud_machine import CloudMachine, MachineJoinStage, MachinePhase
from consensus.model.cloud_provider import CloudProvider
from consensus.model.node import Node
from consensus.model.operation import OperationStep
from consensus.queries.nodes import machine_install_progress
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.nodes.volume_drain_blockers import list_mirror_blockers
from consensus.queries.operations.operation_conflicts import describe_wait, list_node_conflicts
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cloud import failure_alerts
from hivemind.cloud.driver import BrokenMachine, Driver, InstanceRequest
from hivemind.cloud.pools.scale_down import describe_data_at_risk, describe_volumes_at_risk
from hivemind.cloud.user_data import make_cloud_init_config, make_join_script
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.backoff import Backoff
from runtime.supervision.restarts import run_with_restarts

log = structlog.get_logger()


class MachineTimings(Struct, frozen=True, kw_only=True):
    """The timing settings of the cloud machine controller.

    Attributes:
        settle_s: how long a provider may take to list a new machine or to recognise its ID. This matters when the
            create response was lost.
        look_s: the poll interval for a machine that is being deleted.
        retry_s, last_retry_s: the initial and the maximum backoff after a failure.
        remember_s: how long the record of a failed machine is kept.
    """

    settle_s: float = 20.0
    look_s: float = 5.0
    retry_s: float = 2.0
    last_retry_s: float = 120.0
    remember_s: float = 86400.0


MAX_PARALLEL_REQUESTS = 8
"""The maximum number of concurrent provider requests about machines."""
_MIN_INSTALL_TIME_S = 300.0
"""The minimum time that must remain before the join deadline for a machine to be created.

Slow instance types need this long to install Hivemind.
"""
_NOT_DELETED = " Not deleted yet: "
"""The separator in a failed machine's message, between the cause of failure and what blocks its deletion."""


class _Retry(Exception):
    """Raised to retry a step later, when it is blocked by something other than the provider."""


class CloudMachineController:
    """Creates and deletes machines at their cloud providers while this node is the leader.

    Args:
        driver: returns the Driver for a provider.
        token: returns the join token for a machine's operation ID.
        leave: asks a node to leave the cluster, and returns whether the node received the request.
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        driver: Callable[[CloudProvider], Awaitable[Driver]],
        *,
        token: Callable[[str], Awaitable[str]],
        leave: Callable[[str], Awaitable[bool]],
        rng: random.Random,
        now_s: Callable[[], float],
        pace: MachineTimings | None = None,
    ) -> None:
        self._fsm = fsm
        self._try = partial(try_propose, proposer)
        self._raft = raft
        self._driver = driver
        self._token = token
        self._leave = leave
        self._rng = rng
        self._now_s = now_s
        self._pace = pace or MachineTimings()
        self._slots = trio.CapacityLimiter(MAX_PARALLEL_REQUESTS)
        self._changed = trio.Event()

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, self._run_as_leader)

    async def _run_as_leader(self, _term: int) -> None:
        served: set[str] = set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_failure_alerts_updated)
            # The previous leader may have just requested these machines.
            unsure = True
            while True:
                machines = self._fsm.state.cloud_machines
                operations = {each.operation: each for each in machines.values()}
                served &= operations.keys()
                for operation, each in operations.items():
                    if operation not in served:
                        served.add(operation)
                        nursery.start_soon(self._supervise_machine, each, unsure)
                unsure = False
                await self._fsm.wait_for_change(cloud_machines=machines)
                self._changed.set()
                self._changed = trio.Event()

    async def _keep_failure_alerts_updated(self) -> None:
        while True:
            machines = self._fsm.state.cloud_machines
            for command in failure_alerts.plan_failure_alerts(self._fsm.state, self._now_s()):
                await self._try(command)
            # With no machines there is nothing to check, so wait without a timeout.
            with trio.move_on_after(failure_alerts.FAILURE_ALERT_DELAY_S if machines else float("inf")):
                while self._fsm.state.cloud_machines is machines:
                    await self._changed.wait()

    # -- one machine

    def _get_current_record(self, operation: CloudMachine) -> CloudMachine | None:
        row = self._fsm.state.cloud_machines.get(operation.name)
        return row if row is not None and row.operation == operation.operation else None

    async def _supervise_machine(self, machine: CloudMachine, unsure: bool) -> None:
        # If the task restarts after an error, the create request may already have been sent.
        doubts = chain([unsure], repeat(True))
        await run_with_restarts(f"machine {machine.name}", lambda: self._drive_machine_phases(machine, next(doubts)))

    async def _drive_machine_phases(self, first: CloudMachine, unsure: bool) -> None:
        """Drive one machine through its phases until its record is removed.

        `unsure` means that a create request may already have been sent.
        """
        task = _MachineTracker()
        if unsure:
            task.mark_creation_uncertain(self._pace.settle_s)
        pauses = Backoff(first_s=self._pace.retry_s, last_s=self._pace.last_retry_s)
        while (row := self._get_current_record(first)) is not None:
            try:
                wait_s = await self._run_phase_step(row, task)
                pauses.reset()
            except CloudAway as error:
                log.info("cloud_machine_waits", machine=row.name, reason=str(error))
                await self._record_wait_reason(row, str(error))
                wait_s = max(error.retry_after_s, pauses.next_delay_s() * self._rng.uniform(0.5, 1.0))
            except CloudRefusal as error:
                # Only deletions end up here. A rejected creation marks the machine as failed instead.
                log.warning("cloud_machine_refused", machine=row.name, reason=str(error))
                await self._record_wait_reason(row, str(error))
                wait_s = self._pace.last_retry_s
            except _Retry:
                wait_s = pauses.next_delay_s()
            with trio.move_on_after(wait_s):
                while _select_step_inputs(self._get_current_record(first)) == _select_step_inputs(row):
                    await self._changed.wait()

    async def _run_phase_step(self, row: CloudMachine, task: _MachineTracker) -> float:
        """Run the step for the machine's phase, and return the seconds to wait before the next step.

        A change to the machine's record ends the wait early.
        """
        match row.phase:
            case MachinePhase.PENDING:
                await self._create_machine(row, task)
                return 0.0
            case MachinePhase.CREATED:
                return await self._check_join_progress(row, task)
            case MachinePhase.DELETING:
                return await self._delete(row, task)
            case MachinePhase.FAILED:
                left_s = row.phase_since_s + self._pace.remember_s - self._now_s()
                if left_s <= 0:
                    await self._propose_or_retry(DeleteCloudMachine(name=row.name))
                return max(0.0, left_s)

    async def _create_machine(self, row: CloudMachine, task: _MachineTracker) -> None:
        driver, provider = await self._get_driver_or_reason(row)
        if driver is None:
            await self._record_phase(row, MachinePhase.FAILED, message=provider)
            return
        was_unsure = task.unsure
        try:
            found = await self._find_instance(row, driver, task) if task.unsure else None
            if found is None:
                if row.joining is not None and row.joining.until_s - self._now_s() < _MIN_INSTALL_TIME_S:
                    raise CloudRefusal(f"the machine was not created in time: {row.message or 'there was no leader'}")
                order = await self._prepare_instance_request(row)
                async with self._slots:
                    # From here on, the provider may have received the request, whatever else happens.
                    task.mark_creation_uncertain(self._pace.settle_s)
                    found = await driver.create(order)
        except CloudAway as error:
            task.unsure = was_unsure or not error.refused
            raise
        except BrokenMachine as error:
            log.warning("cloud_machine_broken", machine=row.name, reason=str(error))
            await self._propose_or_retry(DeleteCloudMachine(name=row.name, reason=str(error), failed=True))
            await self._record_phase(row, MachinePhase.DELETING, error.instance)
            return
        except CloudRefusal as error:
            if was_unsure and (found := await self._find_instance(row, driver, task)) is not None:
                await self._record_phase(row, MachinePhase.CREATED, found)
                return
            task.unsure = False
            log.warning("cloud_machine_refused", machine=row.name, reason=str(error))
            await self._record_phase(row, MachinePhase.FAILED, message=str(error))
            return
        await self._record_phase(row, MachinePhase.CREATED, found)
        log.info("cloud_machine_created", machine=row.name, instance=found.id)

    async def _check_join_progress(self, row: CloudMachine, task: _MachineTracker) -> float:
        if row.node_id and row.find_join_stage() not in (None, MachineJoinStage.JOINED):
            await self._propose_or_retry(
                machine_install_progress.make_stage_report(self._fsm.state, row, MachineJoinStage.JOINED)
            )
        if row.joining is None or row.node_id:
            return float("inf")
        left_s = row.joining.until_s - self._now_s()
        if left_s > 0:
            return left_s
        try:
            instance = await self._find_instance(row, await self._require_driver(row), task)
            cause = failure_alerts.explain_failed_join(row, row.joining, instance)
        except CloudError as error:
            cause = f"{row.message or 'it has not reported to any node'}, and its state is unknown: {error}"
        # The machine may have joined, or been deleted, during the provider call.
        if _select_step_inputs(self._get_current_record(row)) == _select_step_inputs(row):
            minutes = round((row.joining.until_s - row.created_at_s) / 60)
            reason = f"the machine did not join within {minutes} min: {cause}"
            await self._propose_or_retry(DeleteCloudMachine(name=row.name, reason=reason, failed=True))
        return 0.0

    async def _delete(self, row: CloudMachine, task: _MachineTracker) -> float:
        state = self._fsm.state
        node = state.nodes.get(row.node_id)
        if not row.force and await self._advance_node_drain_and_leave(row, node):
            return self._pace.look_s
        driver = await self._require_driver(row)
        instance = await self._find_instance(row, driver, task)
        if instance is not None and instance.state != "deleting":
            try:
                async with self._slots:
                    await driver.delete(instance)
            except CloudMissing:
                log.info("cloud_machine_is_gone", machine=row.name)
            return self._pace.look_s
        if node is not None:
            await self._propose_or_retry(RemoveNode(node_id=node.id, force=True))
        if instance is not None:
            # A deletion may still fail, and the machine is billed until it is gone.
            return self._pace.look_s
        if row.failed:
            await self._record_phase(row, MachinePhase.FAILED, message=row.describe_failure())
        else:
            await self._propose_or_retry(ForgetCloudMachine(name=row.name, operation=row.operation))
        log.info("cloud_machine_deleted", machine=row.name)
        return 0.0

    async def _advance_node_drain_and_leave(self, row: CloudMachine, node: Node | None) -> bool:
        """Advance the drain and departure of the machine's node, and return whether the deletion must still wait.

        It waits while the cluster needs the node's containers, data, images or Raft vote. A lost node is not waited
        for: its containers have already been replaced, and it cannot hand over its images.

        Raises:
            CloudRefusal: deleting the machine would lose data.
        """
        state = self._fsm.state
        if node is None:
            _raise_if_data_at_risk(describe_data_at_risk(state, row.node_id))
            # Wait until the node is no longer a Raft voter.
            return row.node_id in self._raft.voters
        progress = measure_drain_progress(state, node)
        if progress is None and node.tasks_count_as_alive:
            await self._propose_or_retry(SetMaintenance(node_id=node.id, enable=True, drain=True))
            return True
        if progress is not None and progress.remaining and node.tasks_count_as_alive:
            first, count = progress.remaining[0], sum(bool(each.task_id) for each in progress.remaining)
            await self._record_wait_reason(
                row, f"containers left: {count} ({first.app}: {first.message})" if count else first.message
            )
            return True
        if not node.tasks_count_as_alive:
            _raise_if_data_at_risk(describe_data_at_risk(state, node.id))
            return False
        for claim in list_node_conflicts(state, OperationStep.LEAVE, node.id):
            await self._record_wait_reason(row, describe_wait(claim))
            return True
        for hold in list_mirror_blockers(state, node.id):
            await self._record_wait_reason(row, hold.message)
            return True
        # Check only volumes here, because the node hands over its images while it leaves. Images that no other node
        # took block the deletion afterwards.
        _raise_if_data_at_risk(describe_volumes_at_risk(state, node.id))
        if not await self._leave(node.id):
            raise _Retry
        return True

    async def _find_instance(self, row: CloudMachine, driver: Driver, task: _MachineTracker) -> Instance | None:
        """Find the machine at the provider, by its tags or its ID.

        A new machine may take a while to appear in the provider's list. This method waits out that delay if needed, so
        None proves that the machine does not exist.
        """
        found = await self._search_instances(row, driver)
        if found is None and trio.current_time() < task.settled_at:
            await trio.sleep_until(task.settled_at)
            found = await self._search_instances(row, driver)
        if found is not None:
            # Once the provider has listed the machine, its absence means that it is gone.
            task.settled_at = 0.0
        return found

    async def _search_instances(self, row: CloudMachine, driver: Driver) -> Instance | None:
        cluster = _cluster_id(self._fsm.state)
        async with self._slots:
            found = [each for each in await driver.instances(row.operation) if each.cluster == cluster]
            if not found and row.instance_id:
                # Fall back to the ID, because tag management tools remove tags that they do not know.
                listed = await driver.instances()
                found = [each for each in listed if each.id == row.instance_id and each.cluster in ("", cluster)]
        return next(iter(found), None)

    async def _require_driver(self, row: CloudMachine) -> Driver:
        """Return the driver of the machine's provider. Raises CloudRefusal if there is none."""
        driver, problem = await self._get_driver_or_reason(row)
        if driver is None:
            raise CloudRefusal(problem)
        return driver

    async def _get_driver_or_reason(self, row: CloudMachine) -> tuple[Driver | None, str]:
        """Return the driver of the machine's provider and "", or None and the reason why there is none."""
        provider = self._fsm.state.cloud_providers.get(row.spec.provider)
        if provider is None:
            return None, f"there is no cloud provider {row.spec.provider!r}"
        try:
            return await self._driver(provider), ""
        except CloudRefusal as error:
            return None, str(error)

    async def _prepare_instance_request(self, row: CloudMachine) -> InstanceRequest:
        token = "" if row.joining is None else await self._token(row.operation)
        state = self._fsm.state
        return make_instance_request(row, state.cloud_providers[row.spec.provider], _cluster_id(state), token)

    # -- proposals

    async def _record_phase(
        self, row: CloudMachine, phase: MachinePhase, instance: Instance | None = None, *, message: str = ""
    ) -> None:
        await self._propose_or_retry(
            ReportCloudMachine(
                name=row.name,
                operation=row.operation,
                phase=phase,
                instance_id="" if instance is None else instance.id,
                zone="" if instance is None else instance.zone,
                message=message,
            )
        )

    async def _record_wait_reason(self, row: CloudMachine, message: str) -> None:
        """Set the machine's message to what it is waiting for.

        A failed machine keeps its cause of failure as a prefix.
        """
        if row.failed:
            message = f"{row.describe_failure()}.{_NOT_DELETED}{message}"
        if message != row.message:
            await self._try(
                ReportCloudMachine(name=row.name, operation=row.operation, phase=row.phase, message=message)
            )

    async def _propose_or_retry(self, command: AnyCommand) -> None:
        """Propose a command, and raise _Retry if it is not committed.

        A rejection is ignored: it means that the machine's record has changed, which the next step will see.
        """
        if not (await self._try(command)).is_answered:
            raise _Retry


class _MachineTracker:
    """The leader's in-memory state for one machine.

    Attributes:
        unsure: whether the provider may have created the machine although no response arrived.
        settled_at: the trio time from which the provider's list can be trusted to include the machine.
    """

    def __init__(self) -> None:
        self.unsure = False
        self.settled_at = 0.0

    def mark_creation_uncertain(self, settle_s: float) -> None:
        self.unsure = True
        self.settled_at = trio.current_time() + settle_s


def _raise_if_data_at_risk(data: str) -> None:
    """Raise CloudRefusal if `data`, a description of the data that would be lost, is not empty."""
    if data:
        raise CloudRefusal(f"{data}: move or delete that, or delete the machine by force")


def _select_step_inputs(row: CloudMachine | None) -> tuple[object, ...] | None:
    """Return the fields of a machine's record that determine its next step."""
    return None if row is None else (row.phase, row.force, row.node_id)


def _cluster_id(state: State) -> str:
    return "" if state.cluster is None else state.cluster.id


def make_instance_request(row: CloudMachine, provider: CloudProvider, cluster: str, token: str) -> InstanceRequest:
    """Build the create request for a machine, including the boot script with which it joins the cluster."""
    script = ""
    if row.joining is not None:
        script = make_join_script(
            token=token,
            servers=row.joining.servers,
            members=row.joining.members,
            within_s=row.joining.until_s - row.created_at_s,
        )
    spec = row.spec
    return InstanceRequest(
        name=row.name,
        cluster=cluster,
        operation=row.operation,
        instance_type=spec.instance_type,
        zone=spec.zone,
        disk_size_gb=spec.disk_size_gb,
        image=spec.image,
        network=spec.network or provider.network,
        ssh_keys=spec.ssh_keys or provider.ssh_keys,
        firewalls=provider.firewalls,
        role=provider.role,
        tags=spec.tags,
        script=script,
        user_data=make_cloud_init_config(script) if script else "",
    )

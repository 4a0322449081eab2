"""The node agent: runs the containers that the cluster's state assigns to this node, and reports their status.

No other node sends work to the agent. The agent watches the local copy of the replicated state and the container
engine's events, and feeds both to one pure state machine per task (`runtime.tasks.lifecycle`). At startup it adopts its
running containers, which it recognises by their labels. It starts containers once the local state has caught up with a
leader, or after `offline_start_after_s` without a leader. It removes containers only after the local state has caught
up.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import structlog
import trio

from consensus.commands import TaskReport
from consensus.log.feature_levels import MEASURED_STATES
from consensus.model.service import ServiceCheck
from consensus.model.task import Task, TaskStatus
from consensus.queries.apps.awaited_ports import find_awaited_ports
from consensus.queries.apps.dependencies import is_completion_awaited
from consensus.queries.apps.expected_ports import find_expected_ports
from consensus.queries.apps.probe_hosts import list_probe_hosts
from consensus.queries.namespace_ownership import get_ownership_id, name_resource
from consensus.queries.rollouts.singleton_services import needs_listener_check
from consensus.queries.volumes.single_writer_rule import find_contested_volume, places_successor_early
from consensus.queries.volumes.volume_groups import find_replication_policy, list_task_groups
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine, WrittenRows
from consensus.store.state import State
from runtime import labels
from runtime.agent_config import AgentConfig
from runtime.container_access import HealthReport
from runtime.engine.base import ContainerState
from runtime.engine.errors import EngineError
from runtime.engine_watch import EngineWatch
from runtime.health.prober import Prober
from runtime.node.conditions import NodeConditions
from runtime.supervision.error_boundary import PersistentErrorBoundary
from runtime.supervision.restarts import run_with_restarts
from runtime.tasks.dependency_stop_order import wait_for_dependent_apps_to_stop
from runtime.tasks.engine_operations import ContainerDeps, EngineOperationRunner
from runtime.tasks.lifecycle_inputs import (
    AllowedActions,
    ContainerListed,
    FenceStateChanged,
    FileTransferChanged,
    TaskAssigned,
    TaskUnassigned,
)
from runtime.tasks.port_names import resolve_port_names
from runtime.tasks.status_reporter import StatusReporter
from runtime.tasks.task_driver import TaskDriver
from runtime.volumes.copy_reconciler import VolumeCopyReconciler, watched_tables
from runtime.volumes.freezer import thaw_abandoned
from runtime.volumes.layers.layer_scans import LayerScanner
from runtime.volumes.layers.site_files import SiteFileSaver
from runtime.volumes.layers.transfers import ContainerToVolumeCopier
from runtime.volumes.mounting.anonymous import AnonymousVolumes
from runtime.volumes.mounting.scratch_manager import ScratchController
from runtime.volumes.mounting.usage_tracker import list_task_volumes
from runtime.volumes.mounting.writer_lock import VolumeWriterLock
from runtime.volumes.undo.update_snapshots import PreUpdateSnapshotTaker

log = structlog.get_logger()

_WATCHED_TABLES = frozenset({"cluster", "data_transfers", "secrets", "update_snapshots", "volumes"})
"""The tables whose changes wake the agent, in addition to the rows of its own tasks."""
_FEEDS_PER_STEP = 100
"""How many task state machines to update before yielding to other trio tasks.

Each update takes 10 µs if its input changes nothing.
"""


class Agent:
    """Runs the tasks that are assigned to this node.

    Args:
        fsm: this node's copy of the replicated state.
        proposer: commits status reports to the Raft log.
        caught_up: returns once the local state has caught up with a leader since the daemon started.
        conditions: the node's conditions; ENGINE_UNAVAILABLE is set while the engine is not responding.
        on_status: called immediately with a task's id and each new status.
        drain: takes the task id of a stopping replica, and returns once it has finished its open requests.
    """

    def __init__(
        self,
        deps: ContainerDeps,
        config: AgentConfig,
        *,
        fsm: StateMachine,
        proposer: Proposer,
        caught_up: Callable[[], Awaitable[None]],
        conditions: NodeConditions,
        on_status: Callable[[str, TaskStatus], None],
        drain: Callable[[str], Awaitable[None]],
    ) -> None:
        config.validate()
        cluster_id, node_id, engine, volumes = deps.cluster_id, deps.node_id, deps.engine, deps.volumes
        self._drain = drain
        self._config = config
        self._node_id = node_id
        self._fsm = fsm
        self._engine = engine
        self._data = deps.data
        self._caught_up = caught_up
        self._own = labels.make_node_ownership_labels(cluster_id, node_id)
        self._engine_watch = EngineWatch(engine, self._own, config, conditions)
        self._prober = Prober(engine, now_s=deps.now_s, was_fenced=deps.fences.may_have_dropped_packets)
        self._reporter = StatusReporter(
            node_id,
            fsm,
            proposer,
            batch_s=config.report_batch_s,
            progress_batch_s=config.progress_batch_s,
            noted=on_status,
        )
        self.volumes = volumes
        self._anonymous = AnonymousVolumes(
            engine,
            volumes,
            fsm,
            proposer,
            cluster_id=cluster_id,
            node_id=node_id,
            containers=self._list_known_containers,
        )
        self.scratch = ScratchController(
            engine,
            cluster_id=cluster_id,
            node_id=node_id,
            is_here=self._is_task_on_this_node,
            is_adopted=self._anonymous.is_pending_copy_source,
        )
        self.volume_cleaner = VolumeCopyReconciler(engine, volumes, proposer)
        self.layers = LayerScanner(engine, self.container)
        self.site_files = SiteFileSaver(engine, volumes, self.volume_cleaner, proposer, deps.data.values)
        self._snapshots = PreUpdateSnapshotTaker(volumes, self.volume_cleaner, self._list_known_containers)
        self._operations = EngineOperationRunner(
            deps,
            config,
            fsm,
            scratch=self.scratch,
            anonymous=self._anonymous,
            transfers=ContainerToVolumeCopier(engine, volumes, self.volume_cleaner, fsm, self._own),
            site_files=self.site_files,
            snapshots=self._snapshots,
            container=self.container,
            request_ping=self._engine_watch.request_ping,
        )
        self._tasks: TaskDriver | None = None
        self._known: dict[str, Task] = {}
        self._changed: dict[str, None] | None = None
        self._respecified: set[str] = set()
        self._has_news = False
        self._rechecked: set[str] | None = None
        """The services whose health checks may differ from `_service_checks`, or None if any may."""
        self._service_checks: dict[str, ServiceCheck] = {}
        self._feature_level = 0
        self._dismissed = False
        self._followed = PersistentErrorBoundary("container")

    def _list_known_containers(self) -> list[ContainerState]:
        return [lifecycle.container for lifecycle in self._tasks or () if lifecycle.container is not None]

    def _is_task_on_this_node(self, task_id: str) -> bool:
        """Return whether the task is assigned to this node or has a container here."""
        task = self._fsm.state.tasks.get(task_id)
        return (task is not None and task.node_id == self._node_id) or (
            self._tasks is not None and task_id in self._tasks
        )

    def _have_write_conflict(self, task_id: str, other_id: str) -> bool | None:
        """Return whether the two tasks must not write to their volumes concurrently, or None if either is unknown."""
        state, task_id, other_id = (
            self._fsm.state,
            labels.get_parent_task_id(task_id),
            labels.get_parent_task_id(other_id),
        )
        if task_id == other_id:
            return False
        task, other = state.tasks.get(task_id), state.tasks.get(other_id)
        if other is not None and other.wanted and not places_successor_early(state):
            return False
        return None if task is None or other is None else bool(find_contested_volume(state, task, other))

    async def _wait_for_dependents_and_requests(self, task_id: str) -> None:
        if not self._dismissed:
            await wait_for_dependent_apps_to_stop(self._fsm, task_id)
        await self._drain(task_id)

    # -- queries

    def container(self, task_id: str) -> ContainerState | None:
        """Return the last known state of the task's container on this node, or None if there is none."""
        lifecycle = None if self._tasks is None else self._tasks.get(task_id)
        return None if lifecycle is None else lifecycle.container

    def health(self, task_id: str) -> HealthReport | None:
        """Return the probe results of a task on this node, or None if it has not run since the daemon started."""
        return self._prober.report(task_id)

    @property
    def unreported_task_statuses(self) -> Mapping[str, TaskReport]:
        """The latest task statuses that the cluster has not accepted yet, by task id."""
        return self._reporter.unreported

    @property
    def engine_problem(self) -> str | None:
        """The container engine's error while it is not responding, otherwise None."""
        return self._engine_watch.problem

    @property
    def running(self) -> dict[str, ContainerState]:
        """This node's running containers by id, including init containers and sidecars."""
        return {
            lifecycle.task_id: lifecycle.container
            for lifecycle in self._tasks or ()
            if lifecycle.container is not None and lifecycle.container.status == "running"
        }

    @property
    def container_count(self) -> int:
        """The number of running main containers, which equals the number of running replicas."""
        if self._tasks is None:
            return 0
        running = (m for m in self._tasks if m.container is not None and m.container.status == "running")
        return sum(not labels.is_side_container(lifecycle.task_id) for lifecycle in running)

    # -- running

    def remove_all_containers(self) -> None:
        """Stop and remove all containers, because this node is no longer a member of the cluster."""
        self._dismissed, self._changed = True, None
        if self._tasks is not None:
            self._allow_starts_and_removals(self._tasks)

    def on_fence_change(self, task_id: str, *, is_closed: bool) -> None:
        """Record in a replica's status whether its network fence is closed, so that the kernel drops its packets."""
        if (tasks := self._tasks) is not None:
            for lifecycle in tasks:
                if labels.get_parent_task_id(lifecycle.task_id) == task_id:
                    tasks.send_if_lifecycle_current(lifecycle, FenceStateChanged(is_closed))

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the agent until cancelled. Containers keep running afterwards.

        Calls `task_status.started` after the first attempt to list the containers.
        """
        self._fsm.add_write_listener(self._on_rows_written)
        try:
            async with trio.open_nursery() as nursery:
                turns = VolumeWriterLock(self._have_write_conflict)
                tasks = self._tasks = TaskDriver(
                    nursery,
                    self._operations,
                    self._prober,
                    self._reporter,
                    turns,
                    self._wait_for_dependents_and_requests,
                )
                self._known, self._changed, self._rechecked = {}, None, None
                if (problem := self._engine_watch.problem) is not None:
                    tasks.on_engine_unreachable(problem)
                nursery.start_soon(run_with_restarts, "status reports", self._reporter.run)
                self._reconcile(tasks)
                await nursery.start(self._engine_watch.run, tasks, partial(self._sync_container_listing, tasks))
                nursery.start_soon(run_with_restarts, "thaw of containers", self._thaw_abandoned_containers)
                nursery.start_soon(self._follow_replica, tasks)
                nursery.start_soon(self._allow_actions_after_catch_up, tasks)
                nursery.start_soon(
                    run_with_restarts, "listing of containers", partial(self._resync_containers_periodically, tasks)
                )
                nursery.start_soon(run_with_restarts, "copies of volumes", self._run_volume_cleaner)
                follow = partial(self._data.keep_files_updated, self._node_id, self._caught_up, self.container)
                nursery.start_soon(run_with_restarts, "secrets and configs", follow)
                nursery.start_soon(
                    run_with_restarts, "removal of scratch directories", self._run_scratch_directory_cleaner
                )
                nursery.start_soon(run_with_restarts, "adoption of volumes", self._run_anonymous_volume_adoption)
                nursery.start_soon(
                    run_with_restarts, "snapshots before hooks and deploys", self._run_pre_update_snapshots
                )
                nursery.start_soon(self.layers.run)
                task_status.started()
        finally:
            self._fsm.remove_write_listener(self._on_rows_written)

    async def _follow_replica(self, tasks: TaskDriver) -> None:
        secrets, transfers = self._fsm.state.secrets, self._fsm.state.data_transfers
        while True:
            self._has_news = False
            self._reconcile(tasks)
            self._snapshots.on_state_change()
            if self._fsm.state.secrets is not secrets:
                secrets = self._fsm.state.secrets
                tasks.retry_failed_pulls()
            before, transfers = transfers, self._fsm.state.data_transfers
            for lifecycle in () if transfers is before else tasks:
                if labels.get_parent_task_id(lifecycle.task_id) in before:
                    tasks.send_if_lifecycle_current(lifecycle, FileTransferChanged())
            await self._fsm.watch.wait_until(lambda: self._has_news)

    def _on_rows_written(self, rows: WrittenRows | None) -> None:
        """Record which of this node's tasks are affected by the written rows.

        Most log entries affect none, and do not wake the agent.
        """
        if rows is None:
            self._changed, self._rechecked, self._has_news = None, None, True
            self._respecified.update(self._known)
            return
        state, changed, respecified = self._fsm.state, list[str](), list[str]()
        for table, key in rows:
            if table == "tasks":
                task = state.tasks.get(key)
                if key in self._known or (task is not None and task.node_id == self._node_id):
                    changed.append(key)
            elif table == "specs":
                # A spec that is changed in place may have different routes.
                known = map(self._known.get, state.task_ids_by_app.get(key[0], ()))
                respecified += (task.id for task in known if task is not None and task.revision == key[1])
            elif table == "services" and _find_service_check(state, key) != self._service_checks.get(key):
                self._has_news = True
                if self._rechecked is not None:
                    self._rechecked.add(key)
            elif table in _WATCHED_TABLES:
                self._has_news = True
        if any(table == "volume_groups" for table, _ in rows):
            respecified += filter(partial(list_task_volumes, self._fsm), self._known)
        if self._changed is not None:
            self._changed.update(dict.fromkeys((*changed, *respecified)))
            self._respecified.update(respecified)
        self._has_news |= bool(changed or respecified or self._followed.failed) or self._changed is None

    def _reconcile(self, tasks: TaskDriver) -> None:
        """Feed changes in the cluster's state to the lifecycles of the affected tasks."""
        state = self._fsm.state
        level, self._feature_level = self._feature_level, state.feature_level
        checks_changed = self._refresh_service_health_checks(state) or level != state.feature_level
        changed, self._changed = self._changed, {}
        if changed is None or checks_changed:
            changed = dict.fromkeys((*self._known, *(task.id for task in state.list_node_tasks(self._node_id))))
        for task_id in {**changed, **dict.fromkeys(self._followed.failed)}:
            with self._followed.guard(task_id):
                self._reconcile_task(tasks, state, task_id, check_changed=checks_changed)

    def _reconcile_task(self, tasks: TaskDriver, state: State, task_id: str, *, check_changed: bool) -> None:
        known, task = self._known.get(task_id), state.tasks.get(task_id)
        if task is not None and task.node_id == self._node_id and not self._dismissed:
            if check_changed or task is not known or task_id in self._respecified:
                self._respecified.discard(task_id)
                spec, checks = resolve_port_names(state.resolve_task_spec(task)), self._get_service_checks(state, task)
                app = state.apps.get(task.app)
                desired = TaskAssigned(
                    task,
                    spec,
                    checks,
                    is_observed=state.feature_level >= MEASURED_STATES,
                    awaited_ports=find_awaited_ports(state, task),
                    has_mirrors=_may_have_mirrors(state, task),
                    reports_listening=needs_listener_check(state, task),
                    must_complete=app is not None and is_completion_awaited(state, app),
                    expected_ports=find_expected_ports(state, task),
                    probe_hosts=list_probe_hosts(state, task),
                    ownership=get_ownership_id(state, spec.namespace, name_resource("tasks", task_id)),
                )
                self._known[task_id] = task
                tasks.send_to_lifecycle(task_id, desired)
        elif known is not None:
            del self._known[task_id]
            self._respecified.discard(task_id)
            if task_id in tasks:
                tasks.send_to_lifecycle(task_id, TaskUnassigned())

    def _refresh_service_health_checks(self, state: State) -> bool:
        """Record the health checks of all services, and return whether any has changed."""
        names = {*state.services, *self._service_checks} if self._rechecked is None else self._rechecked
        self._rechecked = set()
        changed = [name for name in names if _find_service_check(state, name) != self._service_checks.get(name)]
        for name in changed:
            if (check := _find_service_check(state, name)) is None:
                del self._service_checks[name]
            else:
                self._service_checks[name] = check
        return bool(changed)

    def _get_service_checks(self, state: State, task: Task) -> dict[str, ServiceCheck]:
        """Return the health checks of the app's services by name, with "" for the app's own service."""
        app = state.apps.get(task.app)
        if app is None or not self._service_checks:
            return {}
        checks = {name: self._service_checks.get(name) for name in app.service_names}
        return {"" if name == app.service_name else name: check for name, check in checks.items() if check is not None}

    async def _allow_actions_after_catch_up(self, tasks: TaskDriver) -> None:
        if self._dismissed:
            self._allow_starts_and_removals(tasks)
            return
        with trio.move_on_after(self._config.offline_start_after_s):
            await self._caught_up()
            self._allow_starts_and_removals(tasks)
            return
        log.warning("starting_without_leader", after_s=self._config.offline_start_after_s)
        tasks.set_allowed_actions(AllowedActions(start=True, remove=False))
        await self._caught_up()
        self._allow_starts_and_removals(tasks)

    def _allow_starts_and_removals(self, tasks: TaskDriver) -> None:
        # Feed the latest state first. Otherwise the containers of tasks that have just arrived would be removed.
        self._reconcile(tasks)
        tasks.set_allowed_actions(AllowedActions(start=True, remove=True))

    # -- the engine's containers

    async def _resync_containers_periodically(self, tasks: TaskDriver) -> None:
        while True:
            await trio.sleep(self._config.resync_s)
            seen = [lifecycle.container for lifecycle in tasks if lifecycle.container is not None]
            try:
                await self._sync_container_listing(tasks, seen)
            except EngineError as error:
                log.info("resync_failed", reason=str(error))

    async def _sync_container_listing(self, tasks: TaskDriver, seen: Sequence[ContainerState] = ()) -> None:
        before = {lifecycle.task_id: lifecycle.operations for lifecycle in tasks if lifecycle.idle}
        listed = await self._engine.list(self._own, seen=seen)
        containers = {state.labels[labels.TASK]: state for state in listed if labels.TASK in state.labels}
        self._reconcile(tasks)
        unread = self._followed.failed
        # Handle the containers of unknown tasks first, because other tasks may have to wait for them to stop.
        for task_id, container in containers.items():
            # A lifecycle that has not yet received its task would remove the container.
            if task_id not in tasks and task_id not in before and labels.get_parent_task_id(task_id) not in unread:
                tasks.send_to_lifecycle(task_id, ContainerListed(container))
        for number, lifecycle in enumerate(tasks, 1):
            if number % _FEEDS_PER_STEP == 0:
                await trio.lowlevel.checkpoint()
            # Skip lifecycles that began an operation since the listing began: the listing may be older than its result.
            if lifecycle.idle and lifecycle.operations == before.get(lifecycle.task_id, 0):
                tasks.send_if_lifecycle_current(lifecycle, ContainerListed(containers.get(lifecycle.task_id)))
        tasks.mark_containers_listed()

    async def _thaw_abandoned_containers(self) -> None:
        """Thaw the containers that the previous daemon left frozen, as soon as the engine responds."""
        while True:
            try:
                await thaw_abandoned(self._engine, await self._list_freezable_containers())
                return
            except EngineError as error:
                log.info("containers_not_thawed", reason=str(error))
            await trio.sleep(self._config.engine_retry_last_s)

    async def _list_freezable_containers(self) -> list[ContainerState]:
        """Return this node's containers, and others that write to its volumes, since backups freeze those too."""
        listed = await self._engine.list({})
        own = {each.engine_id: each for each in listed if self._own.items() <= each.labels.items()}
        volumes = {name for each in own.values() for name in each.writes | each.reads}
        volumes.update(copy.engine_name for copy in self._fsm.state.live_copies.values())
        return [each for each in listed if each.engine_id in own or not each.writes.isdisjoint(volumes)]

    async def _run_volume_cleaner(self) -> None:
        await self._caught_up()
        while True:
            records, pause_s = watched_tables(self._fsm.state), self._config.resync_s
            try:
                await self.volume_cleaner.reconcile_copies()
            except EngineError as error:
                log.info("volumes_not_cleaned", reason=str(error))
                pause_s = self._config.engine_retry_last_s
            with trio.move_on_after(pause_s):
                await self._fsm.wait_for_change(**records)

    async def _run_pre_update_snapshots(self) -> None:
        await self._caught_up()
        await self._snapshots.run()

    async def _run_anonymous_volume_adoption(self) -> None:
        await self._caught_up()
        await self._anonymous.run(pause_s=self._config.resync_s)

    async def _run_scratch_directory_cleaner(self) -> None:
        await self._caught_up()
        await self.scratch.run(pause_s=self._config.engine_retry_last_s)


def _may_have_mirrors(state: State, task: Task) -> bool:
    """Return whether any of the task's volumes may be replicated.

    Policies are checked as well as groups, because after a power cut the local state may lack a group that the leader
    has created.
    """
    if not (state.volume_groups or state.volume_policies):
        return False
    policies = (find_replication_policy(state, mount.name) for mount in state.resolve_task_spec(task).all_volume_mounts)
    return any(each.copies > 1 for each in policies) or any(group.mirrors for group in list_task_groups(state, task))


def _find_service_check(state: State, service: str) -> ServiceCheck | None:
    row = state.services.get(service)
    return None if row is None else row.health_check

"""Maintains the fences of this node's replicas that write to replicated volumes.

A fence blocks a replica's network traffic when the lease on its volumes expires. This module renews the leases, reports
to the cluster whether the fences are armed (enforced on all replicas, so that automatic failover is safe), and delays
container starts until their fence is in place.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Protocol

import structlog
import trio

from consensus.commands import ExtendLease, ReportFence, UnconfirmWalStream
from consensus.model.app_spec import AppSpec
from consensus.model.task import NETWORK_HOLDER
from consensus.model.volume_group import LEASE_S, MAX_LEASE_S, RENEW_S, SYNC_INTERVAL_S, VolumeGroup
from consensus.queries.volumes.databases import must_report_before_starting
from consensus.queries.volumes.durable_responses import find_sync_interval_s
from consensus.queries.volumes.volume_groups import explain_unfenceable_replica, find_volume_group, merge_policies
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime import labels
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import EngineError
from runtime.network.overlay.attachment import NetworkNotReady
from runtime.supervision.problems import record_problem
from runtime.supervision.restarts import run_with_restarts
from runtime.volumes.fence.fences import Fences
from runtime.volumes.fence.interface import FenceError, FencingKernel
from runtime.volumes.fence.lease_requests import LeaseRequester
from runtime.volumes.fence.networks import FencedNetworks
from runtime.volumes.fence.plan import FencePlan, check_runtime_supports_fences, expects_fence

log = structlog.get_logger()

_RETRY_S = 0.2
_LAG_AT_STOP_S = 15.0
"""The time subtracted from a volume's `max_loss` to get the longest lease for a daemon restart. It covers the
replication lag when the daemon stops, and a leader election.
"""
_LIST_TIMEOUT_S = 10.0
_EXTEND_TIMEOUT_S = 5.0
_CHECK_AGAIN_S = 60.0
_REPORT_AFTER_S = 2.0
"""Minimum duration of a fencing problem before it is reported. Brief problems are normal: a container that has just
exited cannot be fenced.
"""
_SETTLE_S = 5.0
"""How long connections need, after a fence reopens, to retransmit the dropped packets."""
_MAX_SEARCH_ATTEMPTS = 3
"""Maximum attempts to find an earlier daemon's fences while the search fails for some container."""


class NodeAgentInterface(Protocol):
    """The interface to the node's agent, which runs the containers."""

    @property
    def running(self) -> Mapping[str, ContainerState]: ...

    def on_fence_change(self, task_id: str, *, is_closed: bool) -> None: ...


class FenceController(Fences):
    """Maintains one node's fences and renews their leases. Idle on a node with no volumes in its storage pool.

    Args:
        caught_up: returns once the local cluster state has caught up with a leader since the daemon started.
        reset_clients: resets this machine's connections to local writers that a failover has replaced.
        obstacle: why this node's engine does not support fences; "" if it does.
    """

    def __init__(
        self,
        *,
        node_id: str,
        cluster_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        engine: Engine,
        kernel: FencingKernel,
        grants: LeaseRequester,
        caught_up: Callable[[], Awaitable[None]],
        reset_clients: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
        obstacle: str = "",
    ) -> None:
        self._node_id = node_id
        self._own = labels.make_node_ownership_labels(cluster_id, node_id)
        self._fsm = fsm
        self._proposer = proposer
        self._engine = engine
        self._kernel = kernel
        self._grants = grants
        self._caught_up = caught_up
        self._reset_clients = reset_clients
        self._obstacle = obstacle
        self._should_fence = not obstacle
        self._check_at_s = float("inf") if obstacle else float("-inf")
        self._searches = 0 if obstacle else _MAX_SEARCH_ATTEMPTS
        self._networks = FencedNetworks(kernel)
        self._replicas: NodeAgentInterface | None = None
        self._containers: Sequence[ContainerState] = ()
        self._surveying, self._changing = trio.Lock(), trio.Lock()
        self._found, self._renewed = trio.Event(), trio.Event()
        self._is_current = self._is_stopping = False
        self._length_s = LEASE_S
        self._closed: set[str] = set()
        # The volumes of the container starts in progress, by container.
        self._starts: dict[str, frozenset[str]] = {}
        self._unfenced_starts: dict[str, frozenset[str]] = {}
        # The volumes of containers that the scan in progress may miss.
        self._missed: set[str] | None = None
        # The groups whose fences this daemon has reported as ready, so that the cluster has armed them or may yet do
        # so.
        self._confirmed: set[str] = set()
        self._problems_since_s: dict[str, float] = {}
        self._plan: FencePlan | None = None
        # The inputs of the last complete scan.
        self._surveyed: object = None

    def _make_plan(self) -> FencePlan:
        if self._plan is None or self._plan.state is not self._fsm.state or self._plan.is_current != self._is_current:
            self._plan = FencePlan(self._fsm.state, self._node_id, is_current=self._is_current)
        return self._plan

    async def run(self, replicas: NodeAgentInterface) -> None:
        """Run until cancelled. The fences stay in place afterwards, and close when their leases expire."""
        self._replicas = replicas
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_with_restarts, "leases", self._lease_renewal_loop)
                nursery.start_soon(run_with_restarts, "fences", self._reconcile_loop)
                await self._caught_up()
                self._is_current = True
        finally:
            with trio.CancelScope(shield=True):
                async with self._changing:
                    self._searches = _MAX_SEARCH_ATTEMPTS if self._networks.by_number else self._searches
                    self._networks.release()

    # -- leases

    async def wait_for_first_renewal(self) -> None:
        """Wait until a lease request has had a response. Return at once if this node has no fenced volumes."""
        if not self._obstacle and FencePlan(self._fsm.state, self._node_id, is_current=False).fenced:
            await self._renewed.wait()

    async def _lease_renewal_loop(self) -> None:
        while True:
            while not (self._networks.by_number or self._closed):
                await self._found.wait()
                self._found = trio.Event()
            began_at_s = trio.current_time()
            is_answered = await self._renew_leases()
            await trio.sleep_until(began_at_s + (RENEW_S if is_answered else _RETRY_S))

    async def _renew_leases(self) -> bool:
        """Renew all leases once, and return whether anybody responded."""
        self._notify_fence_changes()
        async with self._changing:
            renewal = await trio.to_thread.run_sync(self._networks.begin, self._length_s, trio.current_time())
            needed = {name for network in self._networks.by_number.values() for name in network.needed}
            copies = {name: volume for name, volume in self._make_plan().copies.items() if name in needed}
            grants = await self._grants.get(self._make_plan(), copies, renewal.length_s) if copies else {}
            armed = self._make_plan().armed
            await trio.to_thread.run_sync(self._networks.finish, renewal, grants or {}, armed, trio.current_time())
        self._notify_fence_changes()
        if grants is not None:
            self._renewed.set()
        return grants is not None

    def _notify_fence_changes(self) -> None:
        now_s, before = trio.current_time(), self._closed
        self._closed = {each.task_id for each in self._networks.by_number.values() if each.is_traffic_blocked(now_s)}
        for task_id in sorted(self._closed - before):
            log.warning("replica_fenced", task=task_id, reason="the lease on its volumes has expired")
        # An old writer's fence disappears with its containers, which must not be logged as a reopening.
        for task_id in sorted((before - self._closed) & {each.task_id for each in self._networks.by_number.values()}):
            log.info("replica_no_longer_fenced", task=task_id)
        for task_id in before | self._closed:
            if self._replicas is not None:
                self._replicas.on_fence_change(task_id, is_closed=task_id in self._closed)

    def may_have_dropped_packets(self, task_id: str, since_s: float) -> bool:
        task_id, now_s = labels.get_parent_task_id(task_id), trio.current_time()
        networks = (each for each in self._networks.by_number.values() if each.task_id == task_id)
        return any(each.is_traffic_blocked(now_s) or each.reopened_at_s + _SETTLE_S >= since_s for each in networks)

    async def extend_leases_for_restart(self, length_s: float) -> None:
        """Extend the leases to `length_s` because the daemon is about to restart. The next daemon shortens them.

        Nothing is replicated while the daemon is down, so the length is capped to let a mirror take over within
        `max_loss`.
        """
        state = self._fsm.state
        losses_s = (
            merge_policies(state, group.volumes).max_loss_s - (find_sync_interval_s(state, group) - SYNC_INTERVAL_S)
            for group in self._make_plan().groups
        )
        length_s = min(length_s, MAX_LEASE_S, *(loss_s - _LAG_AT_STOP_S for loss_s in losses_s))
        if not self._networks.by_number or length_s <= LEASE_S:
            return
        self._is_stopping, reason = True, "the leader did not grant it in time"
        with trio.move_on_after(_EXTEND_TIMEOUT_S):
            attempt = await try_propose(self._proposer, ExtendLease(node_id=self._node_id, seconds=length_s))
            if attempt.is_accepted:
                self._length_s = length_s
                while not await self._renew_leases():  # noqa: ASYNC110
                    await trio.sleep(_RETRY_S)
                return
            reason = attempt.problem
        log.warning("lease_not_extended", reason=reason)

    # -- the state and the containers

    async def _reconcile_loop(self) -> None:
        self._surveyed = None
        while True:
            groups, copies = self._fsm.state.volume_groups, self._fsm.state.live_copies
            is_needed = await self._reconcile(self._make_plan())
            # Drop an unneeded plan, or it would keep a whole cluster state in memory until a volume changes.
            self._plan = self._plan if is_needed else None
            with trio.move_on_after(RENEW_S if is_needed else float("inf")):
                await self._fsm.wait_for_change(volume_groups=groups, live_copies=copies)

    async def _reconcile(self, plan: FencePlan) -> bool:
        """Scan the networks, and report any changes to the cluster. Return whether this node has or needs fences."""
        if not (plan.groups or self._networks.by_number or (self._searches and plan.copies)):
            self._containers, self._surveyed = (), None
            self._confirmed.clear()
            self._problems_since_s.clear()
            return False
        for group in plan.groups:
            if self._should_fence and group.fence == "wanted" and group.unfenced:
                record_problem("fence_not_armed", group.unfenced, subject=group.volumes[0])
        summary = plan.fenced, plan.released, self._list_fenced_containers(plan)
        if summary != self._surveyed or self._searches or self._networks.failures or self._has_unreported_changes(plan):
            self._surveyed = summary if await self._scan_and_report(plan) else None
        return True

    def _list_fenced_containers(self, plan: FencePlan) -> set[tuple[str, int | None]]:
        """Return the engine IDs and PIDs of the running containers that have or need a fence."""
        known = {network.task_id for network in self._networks.by_number.values()}
        return {
            (container.engine_id, container.pid)
            for task_id, container in ({} if self._replicas is None else self._replicas.running).items()
            if labels.get_parent_task_id(task_id) in known
            or not plan.fenced.isdisjoint(container.writes | container.reads)
        }

    def _has_unreported_changes(self, plan: FencePlan) -> bool:
        """Return whether any group's fence state may differ from what the cluster has recorded."""
        if plan.groups and trio.current_time() >= self._check_at_s:
            return True
        for group in plan.groups:
            if group.failover is None and not self._is_fence_state_recorded(
                group, self._find_fencing_problem(plan, group)
            ):
                return True
        return bool(self._problems_since_s)

    def _is_fence_state_recorded(self, group: VolumeGroup, problem: str) -> bool:
        if problem:
            return problem == group.unfenced and group.id not in self._confirmed
        return group.fence == "armed" and not group.long_lease_s

    def _find_fencing_problem(self, plan: FencePlan, group: VolumeGroup) -> str:
        volumes = plan.select_fenced_copies(group.volumes)
        return self._obstacle or plan.explain_arming_blocker(group) or self._networks.find_fencing_problem(volumes)

    async def _scan_networks(self) -> bool:
        """Scan for networks that need fences. Return False if the engine did not respond or is not checked yet."""
        async with self._surveying:
            if self._make_plan().groups and trio.current_time() >= self._check_at_s:
                with trio.move_on_after(_LIST_TIMEOUT_S):
                    await self._check_fence_support()
            is_checked = trio.current_time() < self._check_at_s
            if self._obstacle and not (self._searches or self._networks.by_number):
                return True
            is_listed = await self._refresh_container_list()
            async with self._changing:
                plan, starting = self._make_plan(), dict[str, frozenset[str]]()
                for task_id, volumes in self._starts.items():
                    replica = labels.get_parent_task_id(task_id)
                    starting[replica] = starting.get(replica, frozenset()) | plan.select_fenced_copies(volumes)
                follow = partial(self._networks.follow, searches=bool(self._searches))
                await trio.to_thread.run_sync(follow, plan, self._containers, starting, trio.current_time())
            if is_listed and self._searches:
                self._searches = self._searches - 1 if self._networks.failures else 0
            self._found.set()
            return is_listed and is_checked

    async def _check_fence_support(self) -> None:
        try:
            await trio.to_thread.run_sync(self._kernel.check_support)
            check_runtime_supports_fences((await self._engine.info()).runtime)
        except EngineError as error:
            log.debug("fences_not_checked", reason=str(error))
        except FenceError as error:
            self._obstacle, self._check_at_s = str(error), trio.current_time() + _CHECK_AGAIN_S
        else:
            self._obstacle, self._check_at_s = "", float("inf")

    async def _refresh_container_list(self) -> bool:
        seen = () if self._replicas is None else self._replicas.running.values()
        with trio.move_on_after(_LIST_TIMEOUT_S):
            try:
                self._containers = await self._engine.list(self._own, seen=seen)
            except EngineError as error:
                log.debug("fences_not_surveyed", reason=str(error))
            else:
                return True
        return False

    # -- reports

    async def _scan_and_report(self, plan: FencePlan) -> bool:
        """Scan for container networks that need fences, and report the fence state of the volume groups in `plan`.

        Containers that start later are also checked against these groups.
        """
        self._missed = missed = set[str]().union(*self._unfenced_starts.values())
        try:
            is_listed = await self._scan_networks()
            if any(each.needed != each.enforced or each.lease_s is None for each in self._networks.by_number.values()):
                await self._renew_leases()
            ids = {group.id for group in plan.groups}
            self._confirmed &= ids
            self._problems_since_s = {key: since_s for key, since_s in self._problems_since_s.items() if key in ids}
            for group in plan.groups:
                is_due = self._is_current and not self._is_stopping and group.failover is None
                if is_due and group == self._fsm.state.volume_groups.get(group.id):
                    await self._report_group_fence(plan, group, is_complete=is_listed and missed.isdisjoint(group.keys))
        finally:
            self._missed = None
        return is_listed

    async def _report_group_fence(self, plan: FencePlan, group: VolumeGroup, *, is_complete: bool) -> None:
        """Report any change to the group's fence. `is_complete` says whether all its running containers are known."""
        now_s, problem = trio.current_time(), self._find_fencing_problem(plan, group)
        is_news = not self._is_fence_state_recorded(group, problem)
        if problem and is_news:
            if self._obstacle or now_s - self._problems_since_s.setdefault(group.id, now_s) >= _REPORT_AFTER_S:
                log.warning("fence_not_armed", volumes=group.volumes, reason=problem)
                report = ReportFence(group=group.id, epoch=group.epoch, problem=problem)
                if (await try_propose(self._proposer, report)).is_accepted:
                    self._confirmed.discard(group.id)
            return
        self._problems_since_s.pop(group.id, None)
        if (
            is_news
            and is_complete
            and self._networks.are_leases_enforced(plan.select_fenced_copies(group.keys), LEASE_S)
        ):
            self._confirmed.add(group.id)
            await try_propose(
                self._proposer, ReportFence(group=group.id, epoch=group.epoch, extended_at=group.extended_at)
            )

    # -- starts and stops

    async def wait_until_stop_allowed(self, task_id: str) -> None:
        # A failover removes the writer's tasks from the state. Reset their clients before the container stops: Docker
        # then deletes the connection tracking entries for its address, and the clients that its fence left waiting
        # could no longer be found.
        if labels.get_parent_task_id(task_id) not in self._fsm.state.tasks:
            await self._reset_clients()

    def needs_pause_container(self, spec: AppSpec) -> bool:
        is_expected = any(expects_fence(self._fsm.state, mount.name) for mount in spec.all_volume_mounts)
        return is_expected and not self._obstacle and not explain_unfenceable_replica(spec)

    @asynccontextmanager
    async def guard_container_start(self, task_id: str, engine_id: str, spec: AppSpec) -> AsyncIterator[None]:
        replica, volumes = labels.get_parent_task_id(task_id), frozenset(mount.name for mount in spec.all_volume_mounts)
        if labels.side_container_name(task_id) != NETWORK_HOLDER:
            await self._record_new_database_server(replica)
        if labels.side_container_name(task_id) == NETWORK_HOLDER and replica in map(
            labels.get_parent_task_id, self._starts
        ):
            raise NetworkNotReady("waits for a container that is still in the previous network")
        if not volumes:
            yield
            return
        try:
            self._starts[task_id] = volumes
            if not await self._ensure_fence_before_start(engine_id, spec, volumes):
                del self._starts[task_id]
                self._unfenced_starts[task_id] = volumes
                if self._missed is not None:
                    self._missed |= volumes
            yield
        finally:
            self._starts.pop(task_id, None)
            self._unfenced_starts.pop(task_id, None)

    async def _record_new_database_server(self, replica: str) -> None:
        """Record in the cluster that a database's new server may commit without its standby.

        Raises NetworkNotReady if that fails.
        """
        task = self._fsm.state.tasks.get(replica)
        if task is not None and must_report_before_starting(self._fsm.state, task):
            attempt = await try_propose(self._proposer, UnconfirmWalStream(task.app, self._node_id))
            if not attempt.is_accepted:
                raise NetworkNotReady(f"waits for the leader to record the database's new server: {attempt.problem}")

    async def _ensure_fence_before_start(self, engine_id: str, spec: AppSpec, volumes: frozenset[str]) -> bool:
        """Return whether the container will start behind an open fence.

        Raises NetworkNotReady if it needs one that is not available yet.
        """
        if not self._list_fenced_groups(volumes):
            return False
        problem = self._obstacle or (f"the replica {reason}" if (reason := explain_unfenceable_replica(spec)) else "")
        if not problem:
            if not self._make_plan().select_fenced_copies(volumes):
                return False
            holder = (await self._engine.inspect(engine_id)).network_of
            if holder is None:
                raise NetworkNotReady("waits for a network with a fence")
            await self._scan_networks()
            await self._renew_leases()
            needed = self._make_plan().select_fenced_copies(volumes)
            network = next((each for each in self._networks.by_number.values() if holder in each.engine_ids), None)
            if (
                network is not None
                and needed <= network.enforced
                and not network.is_traffic_blocked(trio.current_time())
            ):
                return True
            problem = self._obstacle or self._networks.find_fencing_problem(needed)
            if not problem:
                raise NetworkNotReady("waits for the leader's lease on its volumes")
        if any(not group.unfenced or group.id in self._confirmed for group in self._list_fenced_groups(volumes)):
            raise NetworkNotReady(f"waits until its volumes no longer fail over automatically: {problem}")
        return False

    def _list_fenced_groups(self, volumes: frozenset[str]) -> list[VolumeGroup]:
        groups = (find_volume_group(self._fsm.state, name) for name in volumes)
        return [group for group in groups if group is not None and group.fence != "off"]

"""The leader's controller for replicated volumes.

It reconciles volume groups with their replication policies, fails over lost writers, and grants the leases that allow a
writer (the node with the live data) to keep serving.
"""

import math
from collections.abc import Callable, Iterator
from functools import partial

import structlog
import trio

from consensus.commands import (
    AnyCommand,
    BeginFailover,
    BoundLags,
    CancelFailover,
    DelayFailover,
    FinishFailover,
)
from consensus.log.feature_levels import COMPARED_FAILOVERS, OBSERVED_DATABASES, WRITERS_STAY_UP
from consensus.model.alert import AlertKind, Severity
from consensus.model.volume_group import Failover, VolumeGroup
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alerts
from consensus.queries.volumes import corruption_alerts
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.databases import list_databases_synced_to_mirror
from consensus.queries.volumes.volume_groups import find_volume_group, has_lost_writer, merge_policies
from consensus.raft.errors import RaftError
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.leader_term_loop import MAX_WAIT_S, MIN_THREAD_PLAN_SIZE
from hivemind.orchestrator.raft_view import RaftView
from hivemind.orchestrator.volumes.durable_response_alerts import list_unconfirmed_write_alerts
from hivemind.orchestrator.volumes.failover import (
    ChosenMirror,
    choose_mirror_to_promote,
    describe_blocked_failover,
    select_mirrors_with_all_volumes,
)
from hivemind.orchestrator.volumes.group_planning import (
    CoMountedVolumesCache,
    VolumeGroupsPlan,
    plan_volume_groups,
    select_plan_inputs,
)
from hivemind.orchestrator.volumes.writer_leases import WriterLeases
from runtime.databases.peer_calls import WHOLE
from runtime.peers.rpc import NodeRpc
from runtime.supervision.restarts import run_with_restarts
from runtime.volumes.mirrors.services import LEASE, MIRROR_STATUS, PREPARE, LeaseRequest, MirrorStatus, PrepareRequest
from runtime.volumes.results import VolumeError, VolumeUnreachable

log = structlog.get_logger()

RETRY_INTERVAL_S = 1.0
"""Delay after a failed proposal, and poll interval for the mirrors while a failover is waiting."""
_MIN_PAUSE_S = 0.05
_CONFIRM_S = 1.5


class VolumeController:
    """Reconciles volume groups, runs failovers and grants writer leases.

    Runs on every node, but acts only on the leader. `proposer` must submit only to this node's Raft instance.
    """

    def __init__(
        self, fsm: StateMachine, proposer: Proposer, raft: RaftView, nodes: NodeRpc, wall_s: Callable[[], float]
    ) -> None:
        self._fsm = fsm
        self._try = partial(try_propose, proposer)
        self._raft = raft
        self._nodes = nodes
        self._wall_s = wall_s
        self._leases: WriterLeases | None = None
        nodes.serve(LEASE, self._grant_writer_leases)

    async def run(self, *, safe_mode: bool = False) -> None:
        """Run until cancelled.

        In safe mode, only grant leases, because writers would stop serving without them.
        """
        await run_while_leader(self._raft, lambda _term: self._run_as_leader(safe_mode))

    async def _run_as_leader(self, safe_mode: bool) -> None:
        leases = self._leases = WriterLeases(trio.current_time())
        try:
            if safe_mode:
                await trio.sleep_forever()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_with_restarts, "groups of volumes", partial(self._reconcile_groups, leases))
                nursery.start_soon(
                    run_with_restarts, "failovers of volumes", partial(self._start_failovers_for_lost_writers, leases)
                )
        finally:
            self._leases = None

    async def _grant_writer_leases(self, request: LeaseRequest) -> dict[str, float]:
        leases = self._leases
        if leases is not None:
            try:
                await self._raft.wait_applied(await self._raft.read_barrier(timeout_s=_CONFIRM_S))
            except RaftError as error:
                raise VolumeUnreachable(
                    f"node {self._nodes.node_id} cannot confirm that it is the leader: {error}"
                ) from error
            await self._commit_lag_bounds(leases, request)
        if leases is None or leases is not self._leases:
            raise VolumeUnreachable(f"node {self._nodes.node_id} is not the leader")
        return leases.grant(self._fsm.state, request.node_id, request.copies, trio.current_time())

    async def _commit_lag_bounds(self, leases: WriterLeases, request: LeaseRequest) -> None:
        """Commit replication lag bounds that are valid for the requested leases.

        Raises `VolumeUnreachable` if the bounds cannot be committed.
        """
        state = self._fsm.state
        if state.feature_level < WRITERS_STAY_UP:
            return
        groups = {group.id: group for name in request.copies.values() if (group := find_volume_group(state, name))}
        for group in groups.values():
            if group.writer == request.node_id and group.failover is None:
                bounds = leases.choose_lag_bounds(state, group, request.lags.get(group.id, {}), trio.current_time())
                if bounds != group.lag_bounds:
                    attempt = await self._try(BoundLags(group.id, group.epoch, bounds))
                    if not attempt.is_accepted:
                        raise VolumeUnreachable(f"the replication lag was not recorded: {attempt.problem}")

    # -- groups

    async def _reconcile_groups(self, leases: WriterLeases) -> None:
        while True:
            inputs, began_s = select_plan_inputs(self._fsm.state), trio.current_time()
            commands, due_at_s = await self._plan_groups_and_alerts(self._fsm.state, leases)
            # Under constant changes, planning may use at most a fifth of the time.
            pause_s = max(_MIN_PAUSE_S, 4 * (trio.current_time() - began_s))
            if not all([(await self._try(command)).is_accepted for command in commands]):
                await trio.sleep(RETRY_INTERVAL_S)
                continue
            left_s = due_at_s - self._wall_s()
            with trio.move_on_after(math.inf if left_s == math.inf else min(MAX_WAIT_S, max(0.0, left_s))):
                await self._fsm.wait_for_change(**inputs)
            await trio.sleep(pause_s)

    async def _plan_groups_and_alerts(self, state: State, leases: WriterLeases) -> tuple[list[AnyCommand], float]:
        """Return the commands to propose, and the Unix time at which to plan again even if nothing changes."""
        leases.forget_deleted_volumes_and_groups(state)
        if len(state.apps) + len(state.tasks) < MIN_THREAD_PLAN_SIZE or not state.volume_policies:
            plan = plan_volume_groups(state, self._wall_s())
        else:
            plan = await trio.to_thread.run_sync(plan_volume_groups, state, self._wall_s(), abandon_on_cancel=True)
        ends_s = [end_s for _, _, end_s in corruption_alerts.list_recent_mirror_damage_alerts(state, self._wall_s())]
        return [*plan.commands, *self._plan_alerts(state, plan)], min([plan.due_at_s, *ends_s])

    def _plan_alerts(self, state: State, plan: VolumeGroupsPlan) -> Iterator[AnyCommand]:
        problems = {
            (AlertKind.COPY_MISSING, name): ObservedProblem(Severity.WARNING, f"volume/{name}", message)
            for name, message in plan.shortages.items()
        }
        for group in state.volume_groups.values():
            if group.failover is not None and group.failover.problem:
                name = merge_policies(state, group.volumes).volume
                message = describe_blocked_failover(state, group, group.failover)
                problems[AlertKind.FAILOVER_WAITS, name] = ObservedProblem(Severity.CRITICAL, f"volume/{name}", message)
        for pool in state.storage_pools.values():
            if pool.has_failed and not is_node_lost_or_removed(state, pool.node_id):
                message = (
                    f"the storage pool of node {pool.node_id} has failed: {pool.problem}; run `hivemind doctor` on"
                    " that node"
                )
                problems[AlertKind.POOL_FAILED, pool.node_id] = ObservedProblem(
                    Severity.CRITICAL, f"node/{pool.node_id}", message
                )
        problems |= {
            (AlertKind.RESPONSES_UNCONFIRMED, name): problem for name, problem in list_unconfirmed_write_alerts(state)
        }
        kinds = AlertKind.COPY_MISSING, AlertKind.FAILOVER_WAITS, AlertKind.POOL_FAILED, AlertKind.RESPONSES_UNCONFIRMED
        problems.update(
            (key, problem)
            for key, problem, _ in corruption_alerts.list_recent_mirror_damage_alerts(state, self._wall_s())
        )
        problems.update(corruption_alerts.list_damage_problems(state))
        return reconcile_alerts(state, (*kinds, *corruption_alerts.KINDS), problems, self._wall_s())

    # -- failovers

    async def _start_failovers_for_lost_writers(self, leases: WriterLeases) -> None:
        busy: set[str] = set()

        async def replace_writer(group_id: str) -> None:
            await run_with_restarts(f"failover of volume group {group_id}", partial(self._fail_over, group_id, leases))
            busy.discard(group_id)

        async with trio.open_nursery() as nursery:
            while True:
                for group in self._fsm.state.volume_groups.values():
                    if group.id not in busy and (group.failover is not None or has_lost_writer(self._fsm.state, group)):
                        busy.add(group.id)
                        nursery.start_soon(replace_writer, group.id)
                await self._fsm.wait_for_change(**_select_tables_for_writer_loss(self._fsm.state))

    async def _fail_over(self, group_id: str, leases: WriterLeases) -> None:
        """Drive a group's failover until the group has a writer again or is deleted."""
        while (group := (state := self._fsm.state).volume_groups.get(group_id)) is not None:
            is_lost, failover = has_lost_writer(state, group), group.failover
            if not is_lost and failover is None:
                return
            # If only the daemon was killed, it can renew its lease until the last one expires, so its apps keep
            # running.
            waits = group.fence != "off" and (failover is not None or is_node_lost_or_removed(state, group.writer))
            until_s = leases.compute_expiry_s(group) if waits else -math.inf
            if failover is not None and not is_lost:
                await self._try(CancelFailover(group.id, failover.id))
            elif until_s <= trio.current_time():
                if failover is None:
                    await self._try(BeginFailover(group.id, group.epoch))
                else:
                    await self._choose_and_promote_mirror(state, group, failover, leases)
            with trio.move_on_at(until_s if until_s > trio.current_time() else trio.current_time() + RETRY_INTERVAL_S):
                await self._fsm.wait_for_change(**_select_tables_for_writer_loss(state))

    async def _choose_and_promote_mirror(
        self, state: State, group: VolumeGroup, failover: Failover, leases: WriterLeases
    ) -> None:
        asked_s, answers = trio.current_time(), await self._query_mirrors(state, group)

        def can_run(node_id: str) -> bool:
            return (
                not CoMountedVolumesCache(state)
                .make_host_evaluator(group.volumes)
                .explain_why_apps_cannot_start(state.nodes[node_id])
            )

        choice = choose_mirror_to_promote(
            state, group, answers, leases, asked_s=asked_s, wall_s=self._wall_s(), can_run=can_run
        )
        if isinstance(choice, ChosenMirror) and choice.promised_s > 0:
            return
        problem = (
            await self._promote_chosen_mirror(state, group, failover, choice)
            if isinstance(choice, ChosenMirror)
            else choice
        )
        lacks_copy = state.feature_level >= WRITERS_STAY_UP and not select_mirrors_with_all_volumes(group, answers)
        if problem and ((problem, lacks_copy) != (failover.problem, failover.lacks_copy) or failover.ordered):
            await self._try(DelayFailover(group.id, failover.id, failover.ordered, problem, lacks_copy))

    async def _query_mirrors(self, state: State, group: VolumeGroup) -> dict[str, dict[str, MirrorStatus]]:
        answers: dict[str, dict[str, MirrorStatus]] = {}

        async def ask(node_id: str) -> None:
            try:
                answers[node_id] = await self._nodes.call(node_id, MIRROR_STATUS, list(group.keys.values()))
            except VolumeError as error:
                log.info("copy_not_asked", volumes=group.volumes, node=node_id, reason=str(error))

        async with trio.open_nursery() as nursery:
            for node_id in group.mirror_ids:
                if not is_node_lost_or_removed(state, node_id):
                    nursery.start_soon(ask, node_id)
        return answers

    async def _promote_chosen_mirror(
        self, state: State, group: VolumeGroup, failover: Failover, choice: ChosenMirror
    ) -> str:
        """Promote the chosen mirror to writer. Return why its node could not be prepared, or ""."""
        node_id = choice.promotion.node_id
        guarded = failover.id if state.feature_level >= WRITERS_STAY_UP else 0
        request = PrepareRequest(group=group.id, epoch=group.epoch, rounds=choice.rounds, failover=guarded)
        try:
            engine_names = await self._nodes.call(node_id, PREPARE, request)
        except VolumeError as error:
            return f"the replica on node {node_id} cannot be used ({error})"
        whole = await self._query_lossless_databases(state, group, choice) if failover.ordered else ()
        snapshots = choice.snapshots if state.feature_level >= COMPARED_FAILOVERS else {}
        finish = FinishFailover(
            group.id, failover.id, failover.ordered, engine_names, choice.promotion, whole, snapshots
        )
        if (await self._try(finish)).is_accepted:
            log.warning("volume_failed_over", volumes=group.volumes, node=node_id, lag_s=choice.promotion.lag_s)
        return ""

    async def _query_lossless_databases(
        self, state: State, group: VolumeGroup, choice: ChosenMirror
    ) -> tuple[str, ...]:
        """Return the databases that lose no commits if the chosen mirror is promoted.

        In a manually requested failover, a mirror is promoted even if it lacks a database's WAL.
        """
        node_id = choice.promotion.node_id
        confirmed = list_databases_synced_to_mirror(state, group, node_id)
        if not confirmed or state.feature_level < OBSERVED_DATABASES:
            return ()
        try:
            whole = await self._nodes.call(node_id, WHOLE, None)
        except VolumeError as error:
            log.info("copy_not_asked", volumes=group.volumes, node=node_id, reason=str(error))
            return ()
        return tuple(name for name in confirmed if name in whole)


def _select_tables_for_writer_loss(state: State) -> dict[str, object]:
    return state.select_fields(
        "volume_groups", *(("nodes", "live_copies", "storage_pools") if state.volume_groups else ())
    )

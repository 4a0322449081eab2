"""The leader's controller for replicated volumes.

It reconciles volume groups with their replication policies, fails over lost writers, and grants the leases that allow a
writer (the node with the live data) to keep serving.
"""

from __future__ import annotations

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
from consensus.log.features import COMPARED_FAILOVERS, OBSERVED_DATABASES, WRITERS_STAY_UP
from consensus.model.alert import AlertKind, Severity
from consensus.model.volume_group import Failover, VolumeGroup
from consensus.queries.alerts import Problem, reconcile_alerts
from consensus.queries.volumes import damage
from consensus.queries.volumes.copy_records import is_lost_or_removed
from consensus.queries.volumes.databases import list_confirmed_databases
from consensus.queries.volumes.volume_groups import find_group, has_lost_writer, merge_policies
from consensus.raft.errors import RaftError
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.orchestrator.leading import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from hivemind.orchestrator.term import MAX_WAIT_S, MIN_THREAD_PLAN_SIZE
from hivemind.orchestrator.volumes.durable_alerts import list_unconfirmed_write_alerts
from hivemind.orchestrator.volumes.failover import (
    PromotionChoice,
    choose_mirror_to_promote,
    describe_blocked_failover,
    select_complete_mirrors,
)
from hivemind.orchestrator.volumes.groups import MountLayout, VolumeGroupsPlan, make_plan, select_plan_inputs
from hivemind.orchestrator.volumes.leases import Leases
from runtime.databases.services import WHOLE
from runtime.peers.nodes import Nodes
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
        self, fsm: StateMachine, proposer: Proposer, raft: RaftView, nodes: Nodes, wall_s: Callable[[], float]
    ) -> None:
        self._fsm = fsm
        self._try = partial(try_propose, proposer)
        self._raft = raft
        self._nodes = nodes
        self._wall_s = wall_s
        self._leases: Leases | None = None
        nodes.serve(LEASE, self._grant_writer_leases)

    async def run(self, *, safe_mode: bool = False) -> None:
        """Run until cancelled.

        In safe mode, only grant leases, because writers would stop serving without them.
        """
        await run_while_leader(self._raft, lambda _term: self._lead(safe_mode))

    async def _lead(self, safe_mode: bool) -> None:
        leases = self._leases = Leases(trio.current_time())
        try:
            if safe_mode:
                await trio.sleep_forever()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_with_restarts, "groups of volumes", partial(self._reconcile_groups, leases))
                nursery.start_soon(run_with_restarts, "failovers of volumes", partial(self._watch_writers, leases))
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

    async def _commit_lag_bounds(self, leases: Leases, request: LeaseRequest) -> None:
        """Commit replication lag bounds that are valid for the requested leases.

        Raises `VolumeUnreachable` if the bounds cannot be committed.
        """
        state = self._fsm.state
        if state.feature_level < WRITERS_STAY_UP:
            return
        groups = {group.id: group for name in request.copies.values() if (group := find_group(state, name))}
        for group in groups.values():
            if group.writer == request.node_id and group.failover is None:
                bounds = leases.choose_lag_bounds(state, group, request.lags.get(group.id, {}), trio.current_time())
                if bounds != group.lag_bounds:
                    attempt = await self._try(BoundLags(group.id, group.epoch, bounds))
                    if not attempt.is_accepted:
                        raise VolumeUnreachable(f"the replication lag was not recorded: {attempt.problem}")

    # -- groups

    async def _reconcile_groups(self, leases: Leases) -> None:
        while True:
            inputs, began_s = select_plan_inputs(self._fsm.state), trio.current_time()
            commands, due_at_s = await self._plan(self._fsm.state, leases)
            # Under constant changes, planning may use at most a fifth of the time.
            pause_s = max(_MIN_PAUSE_S, 4 * (trio.current_time() - began_s))
            if not all([(await self._try(command)).is_accepted for command in commands]):
                await trio.sleep(RETRY_INTERVAL_S)
                continue
            left_s = due_at_s - self._wall_s()
            with trio.move_on_after(math.inf if left_s == math.inf else min(MAX_WAIT_S, max(0.0, left_s))):
                await self._fsm.wait_for_change(**inputs)
            await trio.sleep(pause_s)

    async def _plan(self, state: State, leases: Leases) -> tuple[list[AnyCommand], float]:
        """Return the commands to propose, and the Unix time at which to plan again even if nothing changes."""
        leases.drop_deleted_app_history(state)
        if len(state.apps) + len(state.tasks) < MIN_THREAD_PLAN_SIZE or not state.volume_policies:
            plan = make_plan(state, self._wall_s())
        else:
            plan = await trio.to_thread.run_sync(make_plan, state, self._wall_s(), abandon_on_cancel=True)
        ends_s = [end_s for _, _, end_s in damage.list_recent_damage(state, self._wall_s())]
        return [*plan.commands, *self._plan_alerts(state, plan)], min([plan.due_at_s, *ends_s])

    def _plan_alerts(self, state: State, plan: VolumeGroupsPlan) -> Iterator[AnyCommand]:
        problems = {
            (AlertKind.COPY_MISSING, name): Problem(Severity.WARNING, f"volume/{name}", message)
            for name, message in plan.shortages.items()
        }
        for group in state.volume_groups.values():
            if group.failover is not None and group.failover.problem:
                name = merge_policies(state, group.volumes).volume
                message = describe_blocked_failover(state, group, group.failover)
                problems[AlertKind.FAILOVER_WAITS, name] = Problem(Severity.CRITICAL, f"volume/{name}", message)
        for pool in state.storage_pools.values():
            if pool.has_failed and not is_lost_or_removed(state, pool.node_id):
                message = (
                    f"the storage pool of node {pool.node_id} has failed: {pool.problem}; run `hivemind doctor` on"
                    " that node"
                )
                problems[AlertKind.POOL_FAILED, pool.node_id] = Problem(
                    Severity.CRITICAL, f"node/{pool.node_id}", message
                )
        problems |= {
            (AlertKind.RESPONSES_UNCONFIRMED, name): problem for name, problem in list_unconfirmed_write_alerts(state)
        }
        kinds = AlertKind.COPY_MISSING, AlertKind.FAILOVER_WAITS, AlertKind.POOL_FAILED, AlertKind.RESPONSES_UNCONFIRMED
        problems.update((key, problem) for key, problem, _ in damage.list_recent_damage(state, self._wall_s()))
        problems.update(damage.list_problems(state))
        return reconcile_alerts(state, (*kinds, *damage.KINDS), problems, self._wall_s())

    # -- failovers

    async def _watch_writers(self, leases: Leases) -> None:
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
                await self._fsm.wait_for_change(**_select_writer_tables(self._fsm.state))

    async def _fail_over(self, group_id: str, leases: Leases) -> None:
        """Drive a group's failover until the group has a writer again or is deleted."""
        while (group := (state := self._fsm.state).volume_groups.get(group_id)) is not None:
            is_lost, failover = has_lost_writer(state, group), group.failover
            if not is_lost and failover is None:
                return
            # If only the daemon was killed, it can renew its lease until the last one expires, so its apps keep
            # running.
            waits = group.fence != "off" and (failover is not None or is_lost_or_removed(state, group.writer))
            until_s = leases.compute_end_s(group) if waits else -math.inf
            if failover is not None and not is_lost:
                await self._try(CancelFailover(group.id, failover.id))
            elif until_s <= trio.current_time():
                if failover is None:
                    await self._try(BeginFailover(group.id, group.epoch))
                else:
                    await self._choose_and_promote_mirror(state, group, failover, leases)
            with trio.move_on_at(until_s if until_s > trio.current_time() else trio.current_time() + RETRY_INTERVAL_S):
                await self._fsm.wait_for_change(**_select_writer_tables(state))

    async def _choose_and_promote_mirror(
        self, state: State, group: VolumeGroup, failover: Failover, leases: Leases
    ) -> None:
        asked_s, answers = trio.current_time(), await self._query_mirrors(state, group)

        def can_run(node_id: str) -> bool:
            return not MountLayout(state).make_host_evaluator(group.volumes).explain_unfit(state.nodes[node_id])

        choice = choose_mirror_to_promote(
            state, group, answers, leases, asked_s=asked_s, wall_s=self._wall_s(), can_run=can_run
        )
        if isinstance(choice, PromotionChoice) and choice.promised_s > 0:
            return
        problem = (
            await self._promote_chosen_mirror(state, group, failover, choice)
            if isinstance(choice, PromotionChoice)
            else choice
        )
        lacks_copy = state.feature_level >= WRITERS_STAY_UP and not select_complete_mirrors(group, answers)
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
                if not is_lost_or_removed(state, node_id):
                    nursery.start_soon(ask, node_id)
        return answers

    async def _promote_chosen_mirror(
        self, state: State, group: VolumeGroup, failover: Failover, choice: PromotionChoice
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
        self, state: State, group: VolumeGroup, choice: PromotionChoice
    ) -> tuple[str, ...]:
        """Return the databases that lose no commits if the chosen mirror is promoted.

        In a manually requested failover, a mirror is promoted even if it lacks a database's WAL.
        """
        node_id = choice.promotion.node_id
        confirmed = list_confirmed_databases(state, group, node_id)
        if not confirmed or state.feature_level < OBSERVED_DATABASES:
            return ()
        try:
            whole = await self._nodes.call(node_id, WHOLE, None)
        except VolumeError as error:
            log.info("copy_not_asked", volumes=group.volumes, node=node_id, reason=str(error))
            return ()
        return tuple(name for name in confirmed if name in whole)


def _select_writer_tables(state: State) -> dict[str, object]:
    return state.select("volume_groups", *(("nodes", "live_copies", "storage_pools") if state.volume_groups else ()))

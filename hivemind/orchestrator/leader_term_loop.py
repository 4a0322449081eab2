"""The orchestrator's reconciliation loop for one Raft leadership term: rounds of planning and proposing.

A round starts when the replicated state or gossip changes, or when a stage's timer is due. Changes within
`batch_window_s` share a round, so that many reports lead to one plan. A round's commands change the state too, so
rounds continue until nothing is left to do. Large plans are computed in a worker thread on the immutable state.

While all nodes are healthy, a round caused only by a log entry skips the node checks: see `_HealthyNodesCache`.
"""

import math
import weakref
from collections.abc import Sequence
from functools import partial

import structlog
import trio
from msgspec import Struct

from consensus.commands import AdvanceDeployment, AnyCommand, PlaceTasks, RaiseAlert
from consensus.log.errors import ConsensusError
from consensus.model.cluster import Cluster
from consensus.model.deployment import DeploymentAction
from consensus.model.node import Node, NodeStatus
from consensus.outcomes import Refusal
from consensus.raft.errors import RaftError
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.orchestrator.alerts import failure_alerts
from hivemind.orchestrator.apps.cpu_reader import CpuReader
from hivemind.orchestrator.apps.failed_replica_logs import append_run_log_to_alert, attach_failed_replica_logs
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import OrchestratorDeps
from hivemind.orchestrator.nodes import mass_loss, rescheduling, voters
from hivemind.orchestrator.nodes.liveness_observer import NodeObserver
from hivemind.orchestrator.nodes.pinger import Pinger
from hivemind.orchestrator.placing.migration_targets import attach_migration_targets
from hivemind.orchestrator.reconciler_stages import ReconcilerCall, ReconcilerStages, Stage
from runtime.supervision.error_boundary import catch_and_report, collect_failed_units, report_error
from runtime.supervision.problems import end_problem, record_problem
from runtime.supervision.restarts import run_with_restarts
from runtime.supervision.workers import KeyedTaskSet

log = structlog.get_logger()

MIN_THREAD_PLAN_SIZE = 1500
"""The plan size (nodes and tasks) from which a worker thread is used: about 5 ms of work. A thread costs 0.2 ms."""

RECHECK_S = 1.0
"""Poll interval while the leader waits for something that causes no event, such as a learner catching up."""

MAX_WAIT_S = 30.0
"""Maximum sleep when waiting for a wall clock time, because that clock may be changed meanwhile."""

RETRY_FAILED_S = 10.0
"""Delay before the whole cluster is planned again after an unexpected error about an app or a job."""

VOTER_TIMEOUT_S = 10.0
HAND_OVER_TIMEOUT_S = 2.0


class _HealthyNodesCache(Struct, frozen=True):
    """Caches the result that the nodes need no attention.

    That means that all are ready, unsuspected and without conditions, and that no voter must change.

    The finding is valid until `nodes` or `cluster` changes, until an event other than a log entry wakes the leader, or
    until `until_s` (event loop time). `deadline_s` is when the nodes must be checked again even if nothing happens.
    """

    nodes: Map[str, Node]
    cluster: Cluster | None
    until_s: float
    deadline_s: float

    def is_still_valid(self, state: State, now_s: float) -> bool:
        return state.nodes is self.nodes and state.cluster is self.cluster and now_s < self.until_s


class LeaderTermLoop:
    """The reconciliation loop and its state for one term. Call `run` once, and cancel it when the term ends."""

    def __init__(self, deps: OrchestratorDeps, config: OrchestratorConfig) -> None:
        self._deps = deps
        self._config = config
        self._observer = NodeObserver(deps.self_id, config)
        self._plans = ReconcilerStages(self._observer, config, deps.members.node_metrics, deps.fsm.state)
        # A reference cycle would keep an ended term, and the state in its plans, in memory.
        wake = partial(LeaderTermLoop._wake, weakref.proxy(self))
        self._pinger = Pinger(deps.ping, self._observer, config, wake)
        self._cpu = CpuReader(deps, self._plans.autoscaling, config.cpu_read_s, wake)
        self._woken = trio.Event()
        self._changing_voters = False
        self._retry_at_s = math.inf
        self._calm: _HealthyNodesCache | None = None
        self._is_stirred = False
        """Whether anything but a log entry has woken the leader since the nodes were last checked."""

    def _wake(self) -> None:
        self._is_stirred = True
        self._woken.set()

    async def run(self) -> None:
        fsm = self._deps.fsm
        fsm.add_app_change_listener(self._plans.mark_apps_changed)
        try:
            async with trio.open_nursery() as nursery:
                pings = KeyedTaskSet(nursery)
                nursery.start_soon(self._follow_members)
                nursery.start_soon(self._follow_replica, fsm.index)
                nursery.start_soon(run_with_restarts, "CPU measurements", self._cpu.run)
                while True:
                    self._woken = trio.Event()
                    pause_s = await self._run_round(nursery, pings)
                    # The first change after an idle period is handled immediately; later ones wait for the batch
                    # window.
                    earliest_s = trio.current_time() + max(self._config.batch_window_s, pause_s)
                    with trio.move_on_at(self._next_deadline_s()):
                        await self._woken.wait()
                    await trio.sleep_until(earliest_s)
        finally:
            fsm.remove_app_change_listener(self._plans.mark_apps_changed)

    async def _follow_members(self) -> None:
        while True:
            # Wake before waiting, because changes since the last wait are not reported.
            self._wake()
            await self._deps.members.changed()

    async def _follow_replica(self, index: int) -> None:
        while True:
            index = await self._deps.fsm.watch.wait_past_index(index)
            self._woken.set()

    async def _run_round(self, nursery: trio.Nursery, pings: KeyedTaskSet) -> float:
        """Run all stages once. Returns the minimum pause before the next round, in seconds."""
        fsm, pause_s = self._deps.fsm, 0.0
        nodes, cluster, now_s = fsm.state.nodes, fsm.state.cluster, trio.current_time()
        is_calm = self._calm is not None and not self._is_stirred and self._calm.is_still_valid(fsm.state, now_s)
        may_be_calm = False
        if not is_calm:
            self._calm, self._is_stirred = None, False
            doubted = self._observer.update_and_list_suspects(
                nodes.values(), self._deps.members.get_member_views(), now_s
            )
            pings.update(self._pinger.make_ping_loops(doubted))
            may_be_calm = not doubted and all(n.status is NodeStatus.READY and not n.conditions for n in nodes.values())
        self._cpu.wake_if_idle()
        if trio.current_time() >= self._retry_at_s:
            self._retry_at_s = math.inf
            self._plans.mark_everything_changed(fsm.state)
        try:
            with collect_failed_units() as failed:
                for stage in self._plans.list_stages(is_calm=is_calm):
                    planned_s, accepted = await self._run_stage(stage)
                    # Under constant changes, planning may use at most half of the time.
                    pause_s = max(pause_s + planned_s, 0.0 if accepted else self._config.retry_pause_s)
                    may_be_calm &= accepted
            if failed:
                self._retry_at_s = min(self._retry_at_s, trio.current_time() + RETRY_FAILED_S)
        except ConsensusError as error:
            log.warning("orchestrator_round_failed", reason=str(error))
            self._plans.mark_everything_changed(fsm.state)
            await trio.sleep(self._config.retry_pause_s)
            self._wake()
        if not is_calm:
            self._start_voter_change_if_needed(nursery)
        if may_be_calm and not self._changing_voters and not self._needs_node_polling():
            deadline_s = min(
                (at_s for at_s in self._observer.list_status_deadlines_s() if at_s > now_s), default=math.inf
            )
            self._calm = _HealthyNodesCache(nodes, cluster, min(now_s + RECHECK_S, deadline_s), deadline_s)
        return pause_s

    async def _run_stage(self, stage: Stage) -> tuple[float, bool]:
        """Plan one stage and propose its commands. Return the planning time in seconds, and whether all were accepted.

        A failing stage does not keep later stages from running. Raises `ConsensusError`.
        """
        try:
            job = stage(self._deps.fsm.state, trio.current_time(), self._deps.wall_s())
            if job is None:
                return 0.0, True
            started_s = trio.current_time()
            commands = await self._compute_stage_commands(job)
        except Exception as error:
            report_error(f"stage {stage.__name__.strip('_').replace('_', ' ')}", error)
            return 0.0, False
        return trio.current_time() - started_s, await self._propose(job.name, commands)

    async def _compute_stage_commands(self, job: ReconcilerCall) -> Sequence[AnyCommand]:
        if job.size < MIN_THREAD_PLAN_SIZE:
            if job.size:
                # Yield first: several stages in one step would block the event loop for too long.
                await trio.lowlevel.checkpoint()
            return job.make()
        return await trio.to_thread.run_sync(job.make, abandon_on_cancel=True)

    async def _propose(self, stage: str, commands: Sequence[AnyCommand]) -> bool:
        """Propose a stage's commands in order, and return whether all were accepted."""
        accepted = True
        for command in commands:
            if isinstance(command, AdvanceDeployment) and command.move is DeploymentAction.FAIL:
                # The deployment must fail even if its replicas' last log lines cannot be attached.
                with catch_and_report("last lines of failed replicas"):
                    command = await attach_failed_replica_logs(command, self._deps.fsm.state, self._deps.last_lines)
            elif isinstance(command, RaiseAlert):
                with catch_and_report("last lines of a failed run"):
                    command = await append_run_log_to_alert(command, self._deps.fsm.state, self._deps.last_lines)
            try:
                if isinstance(command, PlaceTasks):
                    command = attach_migration_targets(command, self._deps.fsm.state, self._deps.open_secret)
                committed = await self._deps.proposer.propose(command, timeout_s=self._config.propose_timeout_s)
            except ConsensusError:
                raise
            except Exception as error:
                report_error(f"command {type(command).__name__} of stage {stage}", error)
                continue
            if isinstance(committed.outcome, Refusal):
                # The state has changed since the plan was made, so the next round plans again.
                log.debug("plan_refused", stage=stage, reason=committed.outcome.message)
                self._plans.mark_everything_changed(self._deps.fsm.state)
                accepted = False
        return accepted

    def _start_voter_change_if_needed(self, nursery: trio.Nursery) -> None:
        if self._changing_voters:
            return
        raft, state = self._deps.raft, self._deps.fsm.state
        evidence = self._observer.collect_liveness_evidence(trio.current_time())
        change = voters.plan_voter_change(
            state.nodes, self._deps.self_id, raft.voters, raft.caught_up, evidence, self._config
        )
        if change is not None:
            self._changing_voters = True
            nursery.start_soon(self._change_voters, change)

    async def _change_voters(self, change: voters.VoterChange) -> None:
        raft = self._deps.raft
        try:
            match change:
                case voters.AddVoter(node_id):
                    await raft.add_voter(node_id, timeout_s=VOTER_TIMEOUT_S)
                case voters.RemoveVoter(node_id):
                    await raft.remove_voter(node_id, timeout_s=VOTER_TIMEOUT_S)
                case voters.TransferLeadership(node_id):
                    await raft.transfer_leadership(node_id, timeout_s=HAND_OVER_TIMEOUT_S)
        except RaftError as error:
            log.warning("voter_change_failed", change=repr(change), reason=str(error))
            record_problem("voter_change_failed", str(error))
            await trio.sleep(RECHECK_S)
        else:
            end_problem("voter_change_failed")
            log.info("voter_changed", change=repr(change), voters=raft.voters)
        self._changing_voters = False
        self._wake()

    def _needs_node_polling(self) -> bool:
        """Return whether a pending node or voter change requires polling every `RECHECK_S`."""
        state, evidence = self._deps.fsm.state, self._observer.collect_liveness_evidence(trio.current_time())
        return (
            mass_loss.is_rescheduling_paused(state)
            or voters.is_voter_change_pending(
                state.nodes, self._deps.self_id, self._deps.raft.voters, evidence, self._config
            )
            or rescheduling.has_tasks_on_lost_nodes(state)
        )

    def _next_deadline_s(self) -> float:
        now_s, state, calm = trio.current_time(), self._deps.fsm.state, self._calm
        deadlines_s = (
            [at_s for at_s in self._observer.list_status_deadlines_s() if at_s > now_s]
            if calm is None
            else [calm.deadline_s]
        )
        if (calm is None and self._needs_node_polling()) or any(failure_alerts.list_apps_with_alerts(state)):
            deadlines_s.append(now_s + RECHECK_S)
        deadlines_s += self._plans.list_loop_deadlines_s(state, now_s, self._deps.wall_s())
        if (due_at_s := self._plans.due_at_s) < math.inf:
            deadlines_s.append(now_s + min(MAX_WAIT_S, max(0.0, due_at_s - self._deps.wall_s())))
        return min([*deadlines_s, self._retry_at_s])

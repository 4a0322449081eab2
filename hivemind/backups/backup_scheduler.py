"""Starts the stack backups that are due or requested, and records their results. Runs on the leader.

A backup is aborted when its leader steps down or crashes. It then counts as failed, so the retry backoff also breaks a
crash loop.
"""

import math

import structlog
import trio

from consensus import clock
from consensus.commands import BeginStackBackup, EndStackBackup, ForgetStackBackup, RecordBackupCheck
from consensus.log.feature_levels import RECORDED_CHECKS
from consensus.model.backup_policy import CheckReport, PointReport, PointRun
from consensus.queries.backups import stack_backups
from consensus.queries.backups.host_path_backups import locate_included_host_paths
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.operations.operation_conflicts import explain_backup_delay
from consensus.replica.background_proposals import retry_until_committed, try_propose
from consensus.replica.proposer import Proposer
from hivemind.backups.backup_run import BackupRunDeps, StackBackupRun
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.backups.integrity_checks import summarize_check
from runtime.stores.retries import limit_retries_to_seconds
from runtime.supervision.error_boundary import catch_and_report, explain_unexpected_error, report_error

log = structlog.get_logger()

_SWEEP_S = 60.0
"""The interval for rescanning all stacks, which discovers new stacks and volumes."""
_POLL_S = 1.0
_MAX_CONCURRENT_BACKUPS = 4
_MAX_DELAY_S = 3600.0
"""How long a backup may wait for a deploy or a restore. After that it fails, which raises an alert."""
_INTERRUPTED = PointReport(error="the leader restarted or changed during the backup", is_interrupted=True)


class BackupDriver:
    """Runs the backup scheduler whenever this node is the leader.

    `proposer` must submit only to the local Raft node.
    """

    def __init__(self, deps: BackupRunDeps, proposer: Proposer, raft: RaftView) -> None:
        self._deps = deps
        self._proposer = proposer
        self._raft = raft

    async def run(self) -> None:
        await run_while_leader(self._raft, lambda _term: _BackupScheduler(self._deps, self._proposer).run())


class _BackupScheduler:
    """The backup scheduler for one leadership term.

    Each node works on only one stack at a time, so two backups never wait for each other on a node.
    """

    def __init__(self, deps: BackupRunDeps, proposer: Proposer) -> None:
        self._deps = deps
        self._fsm = deps.fsm
        self._proposer = proposer
        self._due: dict[str, tuple[float, set[str | None]]] = {}
        """For each stack, the Unix time of its next backup and the nodes of its volumes."""
        self._active: dict[str, set[str | None]] = {}
        self._delayed_s: dict[str, float] = {}

    async def run(self) -> None:
        rows, policies, sweep_at_s = self._fsm.state.stack_backups, self._fsm.state.backup_policies, -math.inf
        async with trio.open_nursery() as nursery:
            while True:
                state = self._fsm.state
                changed = set(state.stack_backups.diff(rows))
                if trio.current_time() >= sweep_at_s or state.backup_policies is not policies:
                    covered = stack_backups.list_stacks_covered_by_policy(state) if state.backup_policies else ()
                    changed.update(covered, state.stack_backups, self._due)
                    sweep_at_s = trio.current_time() + _SWEEP_S
                rows, policies = state.stack_backups, state.backup_policies
                del state
                for stack in sorted(changed):
                    with catch_and_report(f"backup of stack {stack}"):
                        await self._reschedule(stack)
                    await trio.lowlevel.checkpoint()
                self._start_due_backups(nursery)
                next_s = min((at_s for at_s, _ in self._due.values()), default=math.inf) - clock.now_s()
                pause_s = max(_POLL_S, min(next_s, sweep_at_s - trio.current_time()))
                with trio.move_on_after(pause_s if rows or policies else math.inf):
                    await self._fsm.wait_for_change(stack_backups=rows, backup_policies=policies)

    async def _reschedule(self, stack: str) -> None:
        state, row = self._fsm.state, get_stack_backup_state(self._fsm.state, stack)
        self._due.pop(stack, None)
        if not stack_backups.is_covered_by_policy(state, stack):
            self._delayed_s.pop(stack, None)
            if stack in state.stack_backups:
                await try_propose(self._proposer, ForgetStackBackup(stack))
        elif row.running is None:
            nodes = {each.node_id for each in stack_backups.list_volumes_to_back_up(state, stack)}
            nodes.update(locate_included_host_paths(state, row, clock.now_s())[0].values())
            self._due[stack] = self._compute_due_s(stack), nodes
        elif stack not in self._active:
            await try_propose(self._proposer, EndStackBackup(stack, row.running.point, _INTERRUPTED))

    def _compute_due_s(self, stack: str) -> float:
        if not stack_backups.is_covered_by_policy(self._fsm.state, stack):
            return math.inf
        if get_stack_backup_state(self._fsm.state, stack).is_requested:
            return 0.0
        return stack_backups.compute_next_backup_s(self._fsm.state, stack, clock.now_s())

    def _start_due_backups(self, nursery: trio.Nursery) -> None:
        now_s, busy = clock.now_s(), {node for nodes in self._active.values() for node in nodes}
        for _, stack in sorted((at_s, stack) for stack, (at_s, _) in self._due.items() if at_s <= now_s):
            nodes = self._due[stack][1]
            if len(self._active) < _MAX_CONCURRENT_BACKUPS and stack not in self._active and busy.isdisjoint(nodes):
                with catch_and_report(f"backup of stack {stack}"):
                    if self._should_postpone_backup(stack):
                        continue
                    del self._due[stack]
                    # The stack may have been removed since its backup was scheduled.
                    if self._compute_due_s(stack) <= clock.now_s():
                        self._active[stack] = nodes
                        nursery.start_soon(self._run_and_record_backup, stack)
            # Also reserve the nodes of a waiting stack, so that other stacks cannot starve it.
            busy |= nodes

    def _should_postpone_backup(self, stack: str) -> bool:
        if explain_backup_delay(self._fsm.state, stack):
            return trio.current_time() - self._delayed_s.setdefault(stack, trio.current_time()) < _MAX_DELAY_S
        self._delayed_s.pop(stack, None)
        return False

    async def _run_and_record_backup(self, stack: str) -> None:
        with catch_and_report(f"backup of stack {stack}"):
            await retry_until_committed(
                self._proposer, BeginStackBackup(stack, get_stack_backup_state(self._fsm.state, stack).next_number)
            )
            if (run := get_stack_backup_state(self._fsm.state, stack).running) is not None:
                work = StackBackupRun(self._deps, stack, run)
                report = await self._run_backup(stack, run, work)
                log.info("stack_backup_ended", stack=stack, point=run.point, problem=report.failure)
                self._active[stack] = set()
                await retry_until_committed(
                    self._proposer, EndStackBackup(stack, run.point, report, self._make_check_report(work))
                )
                # Prune after a failure too, because the leftovers of failed backups may be what filled the target.
                with limit_retries_to_seconds():
                    if not report.is_stored and (warning := await work.prune()):
                        log.info("stack_backup_not_pruned", stack=stack, reason=warning)
                if not report.is_stored and (check := self._make_check_report(work)) is not None:
                    await retry_until_committed(self._proposer, RecordBackupCheck(stack, run.number + 1, check))
        del self._active[stack]

    def _make_check_report(self, work: StackBackupRun) -> CheckReport | None:
        if work.findings is None or self._fsm.state.feature_level < RECORDED_CHECKS:
            return None
        return summarize_check(work.findings)

    async def _run_backup(self, stack: str, run: PointRun, work: StackBackupRun) -> PointReport:
        """Run the backup and return its report.

        The backup is cancelled if the cluster drops its record, which happens when the stack or the policy is deleted.
        """
        report = PointReport(error="the backup was cancelled", is_interrupted=True)

        async def watch() -> None:
            while get_stack_backup_state(self._fsm.state, stack).running == run:
                await self._fsm.wait_for_change(stack_backups=self._fsm.state.stack_backups)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            try:
                report = await work.create_recovery_point()
            except Exception as error:
                report_error(f"backup of stack {stack}", error)
                report = PointReport(error=explain_unexpected_error(error))
            nursery.cancel_scope.cancel()
        return report

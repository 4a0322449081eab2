"""Runs the restore tests that are due or requested, one at a time, on the leader.

A restore test verifies a backup by restoring it into an isolated clone of the stack. A test that is interrupted by a
leader change is retried only a day later, because it may be what crashed the daemon.
"""

import math

import trio

from api.dispatch.call import SharedApiServices
from consensus.commands import BeginRestoreTest, DeleteTestClone, EndRestoreTest
from consensus.model.clone import Clone, RestoreTestResult
from consensus.queries.backups.clones import (
    compute_restore_test_due_s,
    is_leftover_test_clone,
    is_namespace_in_use_or_stopping,
)
from consensus.queries.backups.restore_test_budget import compute_download_limit_bytes
from consensus.queries.backups.restores import find_restore_in_progress, list_restores_in_progress
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.namespace_contents import has_contents
from consensus.replica.background_proposals import retry_until_committed, try_propose
from consensus.replica.proposer import Proposer
from consensus.store import secondary_indexes
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.preloading import preloaded
from runtime.supervision.error_boundary import catch_and_report, explain_unexpected_error, report_error
lazy from hivemind.backups.recovery_point_verifier import CheckState, IsInRegistry
lazy from hivemind.backups.restore_test_run import RestoreTestRun

_SWEEP_S = 60.0
_POLL_S = 1.0
_STOP_WAIT_S = 120.0
"""How long the next test waits for the previous test's containers to stop. Those on a lost node remain longer."""
_INTERRUPTED = RestoreTestResult("skipped", "the leader restarted or changed during the test")


class RestoreTestDriver:
    """Schedules restore tests while this node is the leader.

    `proposer` must submit only to the local Raft node. `is_in_registry` is None if the engine does not use images.
    """

    def __init__(
        self,
        services: SharedApiServices,
        proposer: Proposer,
        raft: RaftView,
        is_in_registry: IsInRegistry | None,
        check_state: CheckState,
    ) -> None:
        self._is_in_registry = is_in_registry
        self._check_state = check_state
        self._services = services
        self._fsm = services.deps.replica
        self._proposer = proposer
        self._raft = raft

    async def run(self) -> None:
        await run_while_leader(self._raft, lambda _term: self._run_as_leader())

    async def _run_as_leader(self) -> None:
        for row in [row for row in self._fsm.state.stack_backups.values() if row.tests.namespace]:
            await retry_until_committed(self._proposer, EndRestoreTest(row.stack, row.tests.namespace, _INTERRUPTED))
        while True:
            inputs = self._fsm.state.select_fields("stack_backups", "backup_policies", "clones")
            for name in [
                name for name, clone in self._fsm.state.clones.items() if is_leftover_test_clone(self._fsm.state, clone)
            ]:
                await self._delete(name)
            if (stack := await self._choose_stack_to_test()) is not None:
                await self._run_restore_test(stack)
            await trio.sleep(_POLL_S)
            with trio.move_on_after(_SWEEP_S if any(inputs.values()) else math.inf):
                await self._fsm.wait_for_change(**inputs)

    async def _choose_stack_to_test(self) -> str | None:
        """Return the stack to test now, if any. Scheduled tests yield to backups and to real restores."""
        state, now_s = self._fsm.state, self._services.deps.now_s()
        rows = sorted(state.stack_backups.values(), key=lambda row: (row.tests.ended_at_s or 0.0, row.stack))
        requested = next((row.stack for row in rows if row.tests.is_requested), None)
        if (
            requested is not None
            or list_restores_in_progress(state)
            or state.get_indexed_keys(secondary_indexes.RUNNING_BACKUPS, True)
        ):
            return requested
        for row in rows:
            with catch_and_report(f"restore test of stack {row.stack}"):
                if compute_restore_test_due_s(state, row, now_s) <= now_s:
                    return row.stack
            await trio.lowlevel.checkpoint()
        return None

    @preloaded
    async def _run_restore_test(self, stack: str) -> None:
        row, now_s = get_stack_backup_state(self._fsm.state, stack), self._services.deps.now_s()
        wanted, is_requested = row.tests.wanted_point, row.tests.is_requested
        await retry_until_committed(self._proposer, BeginRestoreTest(stack))
        if not (name := get_stack_backup_state(self._fsm.state, stack).tests.namespace):
            return
        try:
            run = RestoreTestRun(
                self._services,
                self._proposer,
                self._is_in_registry,
                self._check_state,
                Clone(namespace=name, source=stack, is_test=True),
            )
            result = await run.run(
                wanted, None if is_requested else compute_download_limit_bytes(self._fsm.state, row, now_s)
            )
        except Exception as error:
            report_error(f"restore test of stack {stack}", error)
            result = RestoreTestResult("skipped", explain_unexpected_error(error))
        await retry_until_committed(self._proposer, EndRestoreTest(stack, name, result))
        with trio.move_on_after(_STOP_WAIT_S):
            while name in self._fsm.state.clones:
                await self._delete(name)
                await trio.sleep(_POLL_S)

    async def _delete(self, name: str) -> None:
        """Delete a test's cloned stack. No command is proposed while only stopping containers remain."""
        if (
            has_contents(self._fsm.state, name)
            or find_restore_in_progress(self._fsm.state, name)
            or not is_namespace_in_use_or_stopping(self._fsm.state, name)
        ):
            await try_propose(self._proposer, DeleteTestClone(name))

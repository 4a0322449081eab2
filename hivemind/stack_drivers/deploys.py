"""Execute the steps of in-progress stack deploys on the leader, with one task per stack."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import structlog
import trio
from msgspec.structs import replace

from api.deps import Deps
from api.dispatch.call import SharedApiServices
from api.http.errors import ApiError, InternalError, Timeout, Unavailable, to_api_error
from api.stacks import deploy_steps
from consensus.commands import AdvanceStackDeploy
from consensus.model.stack_deploy import StackDeploy
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.apps.failed_replica_logs import read_last_log_lines
from hivemind.orchestrator.deps import LastLines
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from hivemind.orchestrator.stacks.stack_deploys import (
    Decision,
    DeployStep,
    Wait,
    decide_deploy_step,
    make_rollback_or_fail_command,
)
from runtime.supervision.workers import KeyedTaskSet

log = structlog.get_logger()

BATCH_WINDOW_S = 0.05
RETRY_S = 1.0
MAX_WAIT_S = 30.0
"""The maximum sleep between decisions, because the wall clock may be changed during a wait."""
MIN_APPS_FOR_THREAD = 50
"""The number of apps at which decisions move to a thread, to avoid blocking the event loop."""
_WATCHED_TABLES = (
    "stack_deploys",
    "last_deploys",
    "apps",
    "tasks",
    "deployments",
    "jobs",
    "runs",
    "nodes",
    "tenants",
    "restores",
)
_STEPS = {
    DeployStep.START: (deploy_steps.start_queued_deploy, "its start"),
    DeployStep.FINISH: (deploy_steps.finish_deploy, "its last stage"),
    DeployStep.ROLL_BACK: (deploy_steps.roll_back, "the rollback"),
}


async def run_decision_loop(deps: Deps, tables: Sequence[str], advance: Callable[[], Awaitable[Wait | None]]) -> None:
    """Call `advance` repeatedly until cancelled.

    If it returns a Wait, sleep until the Wait's deadline or until one of the state `tables` changes.
    """
    while True:
        inputs, started_s = deps.replica.state.select_fields(*tables), trio.current_time()
        wait = await advance()
        # If the state changes constantly, spend at most half of the time on decisions.
        pause_s = BATCH_WINDOW_S if wait is None else max(BATCH_WINDOW_S, trio.current_time() - started_s)
        earliest_s = trio.current_time() + min(pause_s, RETRY_S)
        if wait is not None:
            with trio.move_on_after(min(MAX_WAIT_S, max(0.0, wait.until_s - deps.now_s()))):
                await deps.replica.wait_for_change(**inputs)
        await trio.sleep_until(earliest_s)


class DeployDriver:
    """Drives stack deploys to completion while this node is the leader.

    `proposer` must submit only to this node's own Raft instance. Steps that change apps go through the API's
    `services`.
    """

    def __init__(self, services: SharedApiServices, proposer: Proposer, raft: RaftView, last_lines: LastLines) -> None:
        self._services = services
        self._deps = services.deps
        self._fsm = services.deps.replica
        self._proposer = proposer
        self._raft = raft
        self._last_lines = last_lines

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, lambda _term: self._run_as_leader())

    async def _run_as_leader(self) -> None:
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                rows, stacks = self._fsm.state.stack_deploys, self._fsm.state.list_terms(secondary_indexes.OPEN_DEPLOYS)
                workers.update(
                    {stack: (f"stack {stack}", partial(self._drive_stack_deploy, stack)) for stack in stacks}
                )
                await self._fsm.wait_for_change(stack_deploys=rows)

    async def _drive_stack_deploy(self, stack: str) -> None:
        await run_decision_loop(self._deps, _WATCHED_TABLES, partial(self.try_next_deploy_step, stack))

    async def try_next_deploy_step(self, stack: str) -> Wait | None:
        """Try the next step of the stack's in-progress deploy. Return a Wait if no step is due."""
        state = self._fsm.state
        row = find_deploy_in_progress(state, stack)
        if row is None:
            return Wait()
        decision = await self._decide_next_step(state, row)
        if isinstance(decision, Wait):
            return decision
        if isinstance(decision, DeployStep):
            await self._execute_step(row, decision)
        else:
            await self._propose_or_back_off(await self._add_last_log_lines(decision))
        return None

    async def _decide_next_step(self, state: State, row: StackDeploy) -> Decision:
        make = partial(decide_deploy_step, state, row, self._deps.now_s(), self._deps.deploy_watch_s)
        return make() if len(row.objects.apps) < MIN_APPS_FOR_THREAD else await trio.to_thread.run_sync(make)

    async def _execute_step(self, row: StackDeploy, step: DeployStep) -> None:
        execute, title = _STEPS[step]
        try:
            await execute(self._services, row)
        except Exception as error:
            await self._handle_step_error(row, step, title, to_api_error(error))

    async def _handle_step_error(self, row: StackDeploy, step: DeployStep, title: str, error: ApiError) -> None:
        log.info("deploy_step_failed", stack=row.stack, deploy=row.number, step=step.name, reason=error.message)
        if isinstance(error, InternalError):
            raise error
        if isinstance(error, Unavailable | Timeout):
            await trio.sleep(RETRY_S)
            return
        # A rejection is final only if nothing changed between the decision and the step.
        state = self._fsm.state
        if find_deploy_in_progress(state, row.stack) is row and await self._decide_next_step(state, row) is step:
            reason = error.message.removesuffix("; nothing was done")
            await self._propose_or_back_off(make_rollback_or_fail_command(state, row, f"{title} was refused: {reason}"))

    async def _propose_or_back_off(self, command: AdvanceStackDeploy) -> None:
        if not (await try_propose(self._proposer, command)).is_accepted:
            await trio.sleep(RETRY_S)

    async def _add_last_log_lines(self, command: AdvanceStackDeploy) -> AdvanceStackDeploy:
        """Add the last log lines of failed replicas to `command`, because the rollback may delete their logs."""
        ids = {replica.container_id for each in command.failures for replica in each.replicas if not replica.last_lines}
        tasks = [task for key in sorted(ids) if (task := self._fsm.state.tasks.get(key)) is not None]
        lines = await read_last_log_lines(tasks, self._last_lines)
        failures = (
            replace(
                each,
                replicas=tuple(
                    replace(one, last_lines=lines.get(one.container_id, one.last_lines)) for one in each.replicas
                ),
            )
            for each in command.failures
        )
        return replace(command, failures=tuple(failures))

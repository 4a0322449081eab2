"""Executes the steps of open stack deploys on the leader, each stack in a task of its own."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import structlog
import trio
from msgspec.structs import replace

from api.deps import Deps
from api.dispatch.call import Services
from api.formats.compose import deploy_steps
from api.http.errors import ApiError, InternalError, Timeout, Unavailable, translate
from consensus.commands import AdvanceStackDeploy
from consensus.model.stack_deploy import StackDeploy
from consensus.queries.stack_deploys import find_open_deploy
from consensus.replica.attempts import try_command
from consensus.replica.proposer import Proposer
from consensus.store import lookups
from consensus.store.state import State
from hivemind.orchestrator.deps import LastLines
from hivemind.orchestrator.failed_replicas import read_last_lines
from hivemind.orchestrator.leading import while_leading
from hivemind.orchestrator.raft_view import RaftView
from hivemind.orchestrator.stack_deploys import Decision, Step, Wait, abandon, decide
from runtime.supervision.workers import Workers

log = structlog.get_logger()

BATCH_WINDOW_S = 0.05
RETRY_S = 1.0
LONGEST_WAIT_S = 30.0
"""The wall clock may be changed during a wait."""
THREAD_FROM_OBJECTS = 50
"""Observing more services takes longer than the event loop may be held."""
_INPUTS = (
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
    Step.START: (deploy_steps.start, "its start"),
    Step.FINISH: (deploy_steps.finish, "its last stage"),
    Step.ROLL_BACK: (deploy_steps.roll_back, "the rollback"),
}


async def follow_decisions(deps: Deps, tables: Sequence[str], advance: Callable[[], Awaitable[Wait | None]]) -> None:
    """Call `advance` until cancelled. After a Wait, call it when that is over or one of `tables` has changed."""
    while True:
        inputs, started_s = deps.replica.state.select(*tables), trio.current_time()
        wait = await advance()
        # Under constant changes, observing may use at most half of the time.
        pause_s = BATCH_WINDOW_S if wait is None else max(BATCH_WINDOW_S, trio.current_time() - started_s)
        earliest_s = trio.current_time() + min(pause_s, RETRY_S)
        if wait is not None:
            with trio.move_on_after(min(LONGEST_WAIT_S, max(0.0, wait.until_s - deps.now_s()))):
                await deps.replica.wait_for_change(**inputs)
        await trio.sleep_until(earliest_s)


class DeployDriver:
    """`proposer` submits to this node's Raft only. Steps that change apps go through the API's `services`."""

    def __init__(self, services: Services, proposer: Proposer, raft: RaftView, last_lines: LastLines) -> None:
        self._services = services
        self._deps = services.deps
        self._fsm = services.deps.replica
        self._proposer = proposer
        self._raft = raft
        self._last_lines = last_lines

    async def run(self) -> None:
        """Run until cancelled."""
        await while_leading(self._raft, lambda _term: self._lead())

    async def _lead(self) -> None:
        async with trio.open_nursery() as nursery:
            workers = Workers(nursery)
            while True:
                rows, stacks = self._fsm.state.stack_deploys, self._fsm.state.list_terms(lookups.OPEN_DEPLOYS)
                workers.update({stack: (f"stack {stack}", partial(self._drive, stack)) for stack in stacks})
                await self._fsm.wait_for_change(stack_deploys=rows)

    async def _drive(self, stack: str) -> None:
        await follow_decisions(self._deps, _INPUTS, partial(self.advance, stack))

    async def advance(self, stack: str) -> Wait | None:
        """Try the next step of the stack's open deploy. Returns a Wait if none is due."""
        state = self._fsm.state
        row = find_open_deploy(state, stack)
        if row is None:
            return Wait()
        decision = await self._decide(state, row)
        if isinstance(decision, Wait):
            return decision
        if isinstance(decision, Step):
            await self._execute(row, decision)
        else:
            await self._propose(await self._add_last_lines(decision))
        return None

    async def _decide(self, state: State, row: StackDeploy) -> Decision:
        make = partial(decide, state, row, self._deps.now_s(), self._deps.deploy_watch_s)
        return make() if len(row.objects.apps) < THREAD_FROM_OBJECTS else await trio.to_thread.run_sync(make)

    async def _execute(self, row: StackDeploy, step: Step) -> None:
        execute, title = _STEPS[step]
        try:
            await execute(self._services, row)
        except Exception as error:
            await self._handle_error(row, step, title, translate(error))

    async def _handle_error(self, row: StackDeploy, step: Step, title: str, error: ApiError) -> None:
        log.info("deploy_step_failed", stack=row.stack, deploy=row.number, step=step.name, reason=error.message)
        if isinstance(error, InternalError):
            raise error
        if isinstance(error, Unavailable | Timeout):
            await trio.sleep(RETRY_S)
            return
        # A refusal is final only if nothing has come between the decision and the step.
        state = self._fsm.state
        if find_open_deploy(state, row.stack) is row and await self._decide(state, row) is step:
            reason = error.message.removesuffix("; nothing was done")
            await self._propose(abandon(state, row, f"{title} was refused: {reason}"))

    async def _propose(self, command: AdvanceStackDeploy) -> None:
        if not (await try_command(self._proposer, command)).is_accepted:
            await trio.sleep(RETRY_S)

    async def _add_last_lines(self, command: AdvanceStackDeploy) -> AdvanceStackDeploy:
        """Keep the logs of failed replicas, which the rollback may delete."""
        ids = {replica.container_id for each in command.failures for replica in each.replicas if not replica.last_lines}
        tasks = [task for key in sorted(ids) if (task := self._fsm.state.tasks.get(key)) is not None]
        lines = await read_last_lines(tasks, self._last_lines)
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

"""Executes the pipeline runs that the cluster state assigns to this node.

After a restart, the daemon starts these runs again from the beginning. A run that was cancelled or reassigned to
another node is stopped on this node.
"""

import shutil
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import structlog
import trio

from consensus.commands import AnyCommand, EndPipelineRun
from consensus.log.feature_levels import STORED_DECISIONS
from consensus.model.pipeline_run import PipelineRun, RunFailure
from consensus.outcomes import Refusal
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.engine.errors import EngineError
from runtime.pipelines import workspace_archives
from runtime.pipelines.caches import CacheCleaner
from runtime.pipelines.deploy_step import StackDeployer
from runtime.pipelines.deps import PipelineDeps, StepFailed
from runtime.pipelines.notifier import Notifier
from runtime.preloading import preloaded
from runtime.supervision.error_boundary import report_error
from runtime.supervision.workers import KeyedTaskSet, Work
lazy from runtime.pipelines.execution import PipelineAttempt

log = structlog.get_logger()

AttemptKey = tuple[str, int]
"""The id of a run, and the number of the attempt."""
_MAX_REASON_LENGTH = 8000


async def record_progress(proposer: Proposer, command: AnyCommand) -> None:
    """Record a run's progress in the cluster state. Raises StepFailed if the cluster rejects the command."""
    if isinstance(outcome := await retry_until_committed(proposer, command), Refusal):
        raise StepFailed(outcome.message)


class PipelineRunner:
    """Starts and stops the pipeline runs of this node as the cluster state changes.

    `caught_up` returns once this node's copy of the cluster state has caught up with a leader.
    """

    def __init__(
        self,
        fsm: StateMachine,
        tools: PipelineDeps,
        notifier: Notifier,
        caught_up: Callable[[], Awaitable[None]],
        stacks: StackDeployer,
    ) -> None:
        self._fsm = fsm
        self._tools = tools
        self._stacks = stacks
        self._notifier = notifier
        self._caught_up = caught_up
        self._executing: set[AttemptKey] = set()

    async def run(self) -> None:
        await self._caught_up()
        await self._clean_up_files()
        try:
            await self._reconcile_runs()
        finally:
            self._tools.memory.close()

    async def _reconcile_runs(self) -> None:
        seen = self._fsm.state.pipeline_runs
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._notifier.run)
            nursery.start_soon(self._clean_up_workspaces)
            if self._tools.workspaces is not None:
                keeper = CacheCleaner(self._fsm, self._tools.node_id, self._tools.workspaces.caches)
                nursery.start_soon(keeper.run)
            workers = KeyedTaskSet(nursery)
            while True:
                runs = self._fsm.state.pipeline_runs
                if any(run_id not in runs for run_id in runs.diff(seen)):
                    nursery.start_soon(self._tools.logs.keep_only, frozenset(runs))
                seen = runs
                workers.update(self._plan_attempts(nursery))
                await self._fsm.wait_for_change(pipeline_runs=runs)

    async def _clean_up_files(self) -> None:
        """Remove the files left behind by runs that were interrupted when the daemon stopped."""
        await trio.to_thread.run_sync(lambda: shutil.rmtree(self._tools.folder, ignore_errors=True))
        await trio.to_thread.run_sync(self._tools.memory.remove)
        await self._tools.logs.keep_only(frozenset(self._fsm.state.pipeline_runs))

    async def _clean_up_workspaces(self) -> None:
        """Delete the containers and volumes of ended attempts, retrying while the container engine is unreachable."""
        if self._tools.workspaces is None:
            return None
        backoff = Backoff(first_s=1.0, last_s=60.0)
        while True:
            try:
                return await self._tools.workspaces.delete_all(self._tools.node_id, self._is_workspace_unused)
            except EngineError as error:
                log.warning("workspaces_not_deleted", reason=str(error))
                await trio.sleep(backoff.next_delay_s())

    def _is_workspace_unused(self, name: str) -> bool:
        """Return whether no attempt in progress uses the workspace `name`."""
        return all(name != workspace_archives.volume_name(self._tools.node_id, *key) for key in self._executing)

    def _list_assigned_runs(self) -> dict[AttemptKey, PipelineRun]:
        return {
            (run.id, run.attempt): run
            for run in self._fsm.state.pipeline_runs.values()
            if run.node_id == self._tools.node_id and not run.status.ended
        }

    def _plan_attempts(self, nursery: trio.Nursery) -> dict[AttemptKey, tuple[str, Work]]:
        """Return the attempts that this node should be executing, each with a label and its task.

        Once an attempt has started its deployment, the leader is responsible for it. Such an attempt may finish on this
        node, but is not started again.
        """
        return {
            key: (f"pipeline {run.pipeline}", partial(self._execute, run, nursery))
            for key, run in self._list_assigned_runs().items()
            if key in self._executing or not run.has_begun_deployment
        }

    async def _execute(self, run: PipelineRun, nursery: trio.Nursery) -> None:
        key = run.id, run.attempt
        folder = self._tools.folder / f"{run.id}-{run.attempt}"
        self._executing.add(key)
        try:
            await self._execute_and_report(run, folder)
        finally:
            self._executing.remove(key)
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(lambda: shutil.rmtree(folder, ignore_errors=True))
            # Use a separate task, because this task is cancelled when the run ends.
            nursery.start_soon(self._clean_up_workspaces)

    @preloaded
    async def _execute_and_report(self, run: PipelineRun, folder: Path) -> None:
        pipeline = self._fsm.state.pipelines.get(run.pipeline)
        if pipeline is None:
            return  # The pipeline and its runs were just deleted.
        log.info("pipeline_run_begins", pipeline=pipeline.name, run=run.id, attempt=run.attempt)
        reason = ""
        failure: RunFailure = "other"
        try:
            await self._tools.logs.begin(run.id)
            await trio.to_thread.run_sync(lambda: (folder / "source").mkdir(mode=0o700, parents=True))
            await PipelineAttempt(pipeline, run, self._tools, self._stacks, folder)()
        except StepFailed as error:
            reason, failure = str(error)[:_MAX_REASON_LENGTH], error.failure
        except OSError as error:
            reason = str(error)[:_MAX_REASON_LENGTH]
        except Exception as error:
            reason = f"internal error: {type(error).__name__}: {error}"[:_MAX_REASON_LENGTH]
            report_error(f"pipeline {pipeline.name}", error)
        if reason:
            log.info("pipeline_run_failed", pipeline=pipeline.name, run=run.id, reason=reason)
        now = self._fsm.state.pipeline_runs.get(run.id)
        if not reason and now is not None and now.has_begun_deployment:
            return  # The leader ends the run when its deployment ends.
        if not reason or self._fsm.state.feature_level < STORED_DECISIONS:
            failure = ""
        try:
            await self._tools.report(EndPipelineRun(run_id=run.id, attempt=run.attempt, reason=reason, failure=failure))
        except StepFailed as refusal:
            log.info("pipeline_run_ended_elsewhere", run=run.id, reason=str(refusal))

"""Polls the git repositories of pipelines for new commits, starts runs for them, and reports failures.

The pipelines are divided among the nodes that have Docker, by a hash of the pipeline's name. Two nodes may poll the
same repository at once if one of them has not yet seen a change in the set of nodes. The cluster then accepts only one
run.
"""

import math
import shutil
import zlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence

import structlog
import trio

from consensus import clock
from consensus.apply.pipeline_run import runs_of
from consensus.commands import PushToPipeline, ReportPoll
from consensus.log.errors import ConsensusError
from consensus.log.feature_levels import OBSERVED_SYNC
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit, is_commit_id
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.outcomes import Refusal
from consensus.queries.backups.restores import find_restore_in_progress
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.peers.rpc import NOTHING, Service
from runtime.pipelines.deps import PipelineDeps, open_pipeline_repository
from runtime.pipelines.git_urls import CheckoutFailed
from runtime.supervision.error_boundary import catch_and_report, report_error
from runtime.supervision.problems import end_problem, record_problem
lazy from runtime.pipelines.checkout import Repository

log = structlog.get_logger()

_REJECTION_REPEAT_S = 600.0
"""The expected maximum interval between a pipeline's rejected runs.

Rejections at most twice this far apart are recorded as one ongoing problem.
"""
TICK_S = 2.0
RETRY_S = 60.0
MAX_POLL_ATTEMPTS = 10
"""The maximum number of attempts for an explicitly requested poll."""
FAILURES_BEFORE_ALERT = 3
"""The number of consecutive failed polls that raises an alert. A failed poll is retried within RETRY_S."""
REPORT_INTERVAL_S = 240.0
"""The minimum interval between records of successful polls, because each record is a Raft log entry."""
POLL_ONCE = Service("pipeline.poll", str, NOTHING, timeout_s=3.0)
"""The peer call that asks a node to poll the named pipeline's repository soon.

The timeout is short because a webhook triggers this call, and Gitea waits only 5 s for the response.
"""


def choose_polling_node(state: State, pipeline: Pipeline) -> str:
    """Return the id of the node that polls the pipeline's repository, or "" if no node can."""
    return _assign_by_name_hash(_list_nodes_able_to_poll(state), pipeline)


def list_pipelines_polled_by(state: State, node_id: str) -> Iterator[Pipeline]:
    """Yield the pipelines whose repositories the node `node_id` polls for new commits."""
    able = _list_nodes_able_to_poll(state)
    for pipeline in state.pipelines.values():
        if pipeline.poll_interval_s is not None and _assign_by_name_hash(able, pipeline) == node_id:
            yield pipeline


def _list_nodes_able_to_poll(state: State) -> list[str]:
    return sorted(node.id for node in state.nodes.values() if node.schedulable and node.facts.engine == "docker")


def _assign_by_name_hash(able: Sequence[str], pipeline: Pipeline) -> str:
    return able[zlib.crc32(pipeline.name.encode()) % len(able)] if able else ""


def build_start_run_command(state: State, pipeline: Pipeline, found: Commit) -> PushToPipeline | None:
    """Return the command that starts a run for `found`, the newest commit or tag.

    Returns None if a run for `found` has already started. Also returns None if the latest run is in progress and has
    not chosen its commit yet, because that run may still build `found`. A stack that is being restored is
    left for a later poll, because its run would fail.
    """
    if pipeline.spec.stack_config is not None and find_restore_in_progress(state, pipeline.namespace):
        return None
    latest = runs_of(state, pipeline.name)[-1:]
    if pipeline.newest == (found.tag or found.hash) or any(
        run.commit is None and not run.status.ended for run in latest
    ):
        return None
    delivery = f"poll {pipeline.next_number} {found.tag or found.hash}"
    return PushToPipeline(name=pipeline.name, delivery=delivery, commit=found)


class PipelinePoller:
    """Polls the repositories of the pipelines that are assigned to this node, and starts runs.

    `caught_up` returns once this node's copy of the cluster state has caught up with a leader.
    """

    def __init__(
        self, fsm: StateMachine, tools: PipelineDeps, proposer: Proposer, caught_up: Callable[[], Awaitable[None]]
    ) -> None:
        self._fsm = fsm
        self._tools = tools
        self._proposer = proposer
        self._caught_up = caught_up
        self._looked_s: dict[str, float] = {}
        # By pipeline, the last change that matched no trigger path: triggers, last built commit, newest commit.
        self._ignored: dict[str, tuple[PipelineTriggers, str, str]] = {}
        # Explicitly requested polls: the time of the next attempt, and the number of attempts so far.
        self._asked: dict[str, tuple[float, int]] = {}
        self._failures: Counter[str] = Counter()

    async def request_poll(self, name: str) -> None:
        """Schedule a poll of the pipeline's repository soon, even if the pipeline has no `poll_interval`."""
        self._asked[name] = (trio.current_time(), 0)
        await trio.lowlevel.checkpoint()

    async def run(self) -> None:
        await self._caught_up()
        while True:
            await self._fsm.watch.wait_until(lambda: self._fsm.state.pipelines or self._looked_s or self._asked)
            now_s = trio.current_time()
            own = {
                pipeline.name: pipeline for pipeline in list_pipelines_polled_by(self._fsm.state, self._tools.node_id)
            }
            self._looked_s = {name: at_s for name, at_s in self._looked_s.items() if name in own}
            self._ignored = {name: looked for name, looked in self._ignored.items() if name in own}
            self._failures = Counter({name: count for name, count in self._failures.items() if name in own})
            asked = [name for name, (at_s, _) in self._asked.items() if at_s <= now_s]
            async with trio.open_nursery() as nursery:
                for name in asked:
                    own.pop(name, None)  # Two concurrent polls would share a folder.
                    nursery.start_soon(self._poll_on_request, name)
                for name, pipeline in own.items():
                    with catch_and_report(f"pipeline {name}"):
                        interval_s = min(pipeline.poll_interval_s or 0.0, RETRY_S if self._failures[name] else math.inf)
                        if now_s >= self._looked_s.get(name, -float("inf")) + interval_s:
                            self._looked_s[name] = now_s
                            nursery.start_soon(self.poll_repository, pipeline)
            await trio.sleep(TICK_S)

    async def _poll_on_request(self, name: str) -> None:
        _, attempts = self._asked.pop(name)
        pipeline = self._fsm.state.pipelines.get(name)
        if pipeline is not None and not await self.poll_repository(pipeline) and attempts + 1 < MAX_POLL_ATTEMPTS:
            self._asked.setdefault(name, (trio.current_time() + RETRY_S, attempts + 1))

    async def poll_repository(self, pipeline: Pipeline) -> bool:
        """Poll the repository, and start a run if a new commit or tag matches the pipeline's triggers.

        Returns False if the poll failed or was inconclusive and should be repeated.
        """
        try:
            repository, built = open_pipeline_repository(pipeline, self._tools), pipeline.newest
            found = await repository.newest(pipeline.spec, self._tools.folder.parent)
            state = self._fsm.state
            pipeline = state.pipelines.get(pipeline.name, pipeline)
            # A webhook builds the most recently pushed tag, which need not be the highest tag.
            is_watched = pipeline.spec.poll_interval is not None or pipeline.is_waiting_for_webhook or not found.tag
            command = build_start_run_command(state, pipeline, found) if is_watched else None
            if command is not None and await self._have_trigger_paths_changed(pipeline, found, repository):
                if self._fsm.state.pipelines.get(pipeline.name, pipeline).newest != built:
                    return False  # A run has started meanwhile, maybe for a newer commit.
                outcome = (await self._proposer.propose(command)).outcome
                if isinstance(outcome, Refusal):
                    log.warning("pipeline_not_begun", pipeline=pipeline.name, reason=outcome.message)
                    record_problem(
                        "pipeline_not_begun", outcome.message, subject=pipeline.name, again_s=_REJECTION_REPEAT_S
                    )
                else:
                    end_problem("pipeline_not_begun", subject=pipeline.name)
        except (CheckoutFailed, ConsensusError, OSError) as error:
            log.warning("pipeline_not_polled", pipeline=pipeline.name, reason=str(error))
            if not isinstance(error, ConsensusError):
                await self._report_poll_result(pipeline.name, str(error) or type(error).__name__)
        except Exception as error:
            report_error(f"pipeline {pipeline.name}", error)
        else:
            await self._report_poll_result(pipeline.name, "")
            return True
        return False

    async def _report_poll_result(self, name: str, error: str) -> None:
        self._failures[name] = self._failures[name] + 1 if error else 0
        state = self._fsm.state
        if (pipeline := state.pipelines.get(name)) is None or pipeline.poll_interval_s is None:
            return
        if error:
            # A new message for an ongoing failure, such as a different duration, is not worth a Raft log entry.
            is_news = self._failures[name] >= FAILURES_BEFORE_ALERT and not pipeline.poll_error
        else:
            is_news = bool(pipeline.poll_error) or abs(clock.now_s() - pipeline.seen_at_s) >= REPORT_INTERVAL_S
        if is_news and state.feature_level >= OBSERVED_SYNC:
            await try_propose(self._proposer, ReportPoll(name, error[:500]))

    async def _have_trigger_paths_changed(self, pipeline: Pipeline, found: Commit, repository: Repository) -> bool:
        """Return whether files that match the pipeline's trigger paths have changed since the last built commit."""
        triggers, built = pipeline.effective_triggers, pipeline.newest
        if not triggers.paths or not is_commit_id(built):
            return True  # So far the pipeline was triggered by tags, or never.
        looked = triggers, built, found.hash
        if self._ignored.get(pipeline.name) == looked:
            return False
        folder = self._tools.folder / f"changes-{zlib.crc32(pipeline.name.encode())}"
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        try:
            paths = await repository.changed_paths(built, found.hash, folder)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(lambda: shutil.rmtree(folder, ignore_errors=True))
        if paths is None or await trio.to_thread.run_sync(triggers.matches_changes, paths):
            return True
        self._ignored[pipeline.name] = looked
        return False

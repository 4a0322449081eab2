"""Tracks one attempt of a pipeline run: records its step, writes its log, and reports to the cluster."""

from collections import deque
from collections.abc import Iterable, Sequence

from consensus.commands import (
    AdvancePipelineRun,
    AdvanceStackDeploy,
    CancelPipelineRun,
    ReportIgnoredFile,
    WatchStackFiles,
)
from consensus.model.pipeline_run import CLONE, CaseCounts, Commit, PipelineRun, RunFailure
from consensus.model.pipeline_stack import IgnoredFile
from runtime.pipelines.deps import PipelineDeps, StepFailed

_LAST_LINES = 10
_MIN_MASKED_LENGTH = 4
_MASK = "***"


class AttemptProgress:
    """The progress of one attempt of a pipeline run.

    Attributes:
        step: the step that the attempt is currently executing.
    """

    def __init__(self, run: PipelineRun, tools: PipelineDeps) -> None:
        self.step = CLONE
        self._run = run
        self._tools = tools
        self._last: deque[str] = deque(maxlen=_LAST_LINES)
        self._hidden: list[str] = []

    async def begin(self, step: str, *, commit: Commit | None = None) -> None:
        """Report that `step` has started. Raises StepFailed if the run has ended."""
        self.step = step
        self._last.clear()
        await self._report_progress(commit=commit)

    async def report_tests(self, counts: CaseCounts) -> None:
        """Report the cumulative test results so far. Raises StepFailed if the run has ended."""
        await self._report_progress(tests=counts)

    async def watch(self, paths: Iterable[str], *, is_whole: bool) -> None:
        """Report the repository paths that a stack deploy has read (see WatchStackFiles). Raises StepFailed."""
        await self._tools.report(WatchStackFiles(self._run.pipeline, tuple(sorted(paths)), is_whole))

    async def report_ignored_file(self, file: IgnoredFile | None) -> None:
        """Report which repository file, if any, a stack deploy ignores. Raises StepFailed."""
        await self._tools.report(ReportIgnoredFile(self._run.pipeline, file))

    async def cancel_as_superseded(self, newer: PipelineRun) -> None:
        """Cancel this run because the run `newer` supersedes it. Raises StepFailed if it has already ended."""
        await self._tools.report(
            CancelPipelineRun(self._run.id, f"it was still queued, and was superseded by run {newer.number}")
        )

    async def cancel_unfinished_stack_deploy(self, command: AdvanceStackDeploy) -> None:
        """Cancel a stack deploy that an earlier run left unfinished. Raises StepFailed if the cluster rejects that."""
        await self._tools.report(command)

    async def _report_progress(self, *, commit: Commit | None = None, tests: CaseCounts | None = None) -> None:
        run = self._run
        await self._tools.report(
            AdvancePipelineRun(run_id=run.id, attempt=run.attempt, step=self.step, commit=commit, tests=tests)
        )

    def add_secrets_to_mask(self, values: Iterable[str]) -> None:
        """Mask these secret values in the log from now on.

        Each line of a multi-line value is masked separately. Very short values are not masked.
        """
        lines = {line.strip() for value in values for line in value.splitlines()}
        lines.update(self._hidden)
        # Longest first, because one value may contain another.
        self._hidden = sorted((line for line in lines if len(line) >= _MIN_MASKED_LENGTH), key=len, reverse=True)

    def mask_secrets(self, text: str) -> str:
        for value in self._hidden:
            text = text.replace(value, _MASK)
        return text

    async def append_log(self, lines: Sequence[str]) -> None:
        """Append lines to the current step's log, with secrets masked."""
        shown = [self.mask_secrets(line) for line in lines]
        self._last.extend(shown)
        await self._tools.logs.add(self._run.id, self.step, shown)

    async def append_log_line(self, line: str) -> None:
        await self.append_log([line])

    def make_step_failure(self, reason: str, failure: RunFailure = "other") -> StepFailed:
        """Return the exception for a failure of the current step, including the step's last log lines."""
        lines = "".join(f"\n  {line[:300]}" for line in self._last if line.strip())
        return StepFailed(f"{self.step}: {reason}{lines}", failure)

"""A stack's history: its deploys, restores, and builds that led to no deploy, merged into one ordered list.

A deploy keeps its own number. Every other entry is numbered after the preceding deploy: 7.1, 7.2.
"""

from collections import Counter

from msgspec import Struct

from consensus.model.pipeline_run import PipelineRun, PipelineRunStatus
from consensus.model.restore import Restore
from consensus.model.stack_deploy import HistoryPosition, StackDeploy, StackDeployStatus
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.store import secondary_indexes
from consensus.store.state import State

_MAX_NAMED = 5


class HistoryEntry(Struct, frozen=True):
    """One entry in a stack's history: a deploy, a restore or a build.

    `position` is None for a build in progress, which may still become a deploy. `run` is the associated pipeline run,
    if there is one.
    """

    position: HistoryPosition | None
    row: StackDeploy | Restore | PipelineRun
    run: PipelineRun | None = None

    @property
    def number(self) -> str | None:
        if self.position is None:
            return None
        deploy, later = self.position
        return f"{deploy}.{later}" if later else str(deploy)

    @property
    def is_rollback(self) -> bool:
        """Whether the entry is a deploy that returns to an earlier version."""
        if not isinstance(self.row, StackDeploy):
            return False
        return self.row.source.kind == "rollback" or (self.run is not None and self.run.reason == "rollback")


def list_history_entries(state: State, stack: str) -> list[HistoryEntry]:
    """Return the retained entries, the oldest first."""
    deploys, runs = list_deploys(state, stack), _map_pipeline_runs_by_key(state, stack)
    entries = [HistoryEntry((row.number, 0), row, runs.get(row.source.run_id)) for row in deploys]
    submitted = {row.source.run_id for row in deploys}
    builds = sorted((run for run in runs.values() if run.id not in submitted), key=lambda run: run.number)
    failed = [run for run in builds if is_failed_build(run)]
    others: list[Restore | PipelineRun] = [*state.list_restores(stack), *failed]
    counts = Counter[int]()
    for row in sorted(others, key=lambda row: row.created_at_s):
        position = row.position
        if position is None:
            # The row is from before 0.7.0, or is the run of a deploy that is no longer retained.
            after = max((each.number for each in deploys if each.created_at_s <= row.created_at_s), default=0)
            if isinstance(row, PipelineRun) and deploys and _find_next_deploy_number(deploys, after) != after + 1:
                continue
            counts[after] += 1
            position = after, counts[after]
        entries.append(HistoryEntry(position, row, row if isinstance(row, PipelineRun) else None))
    entries.sort(key=lambda entry: entry.position or (0, 0))
    return [*entries, *(HistoryEntry(None, run, run) for run in builds if not run.status.ended)]


def _find_next_deploy_number(deploys: list[StackDeploy], number: int) -> int:
    return next((each.number for each in deploys if each.number > number), number + 1)


def _map_pipeline_runs_by_key(state: State, stack: str) -> dict[str, PipelineRun]:
    pipeline = find_stack_pipeline(state, stack)
    keys = () if pipeline is None else state.get_indexed_keys(secondary_indexes.RUNS_BY_PIPELINE, pipeline.name)
    return {key: state.pipeline_runs[key] for key in keys}


def is_failed_build(run: PipelineRun) -> bool:
    """Return whether a run that submitted no deploy belongs in the history as a failed or cancelled build.

    A run that a newer push replaced before it started is left out of the history.
    """
    return run.status is PipelineRunStatus.FAILED or (run.status is PipelineRunStatus.CANCELED and bool(run.node_id))


def find_next_history_position(state: State, stack: str) -> HistoryPosition:
    """Return the history position for the next entry that is not a deploy."""
    deploy, later = max(
        (entry.position for entry in list_history_entries(state, stack) if entry.position), default=(0, 0)
    )
    return deploy, later + 1


def list_deploys_lost_by_restore(state: State, stack: str, at_s: float) -> list[StackDeploy]:
    """Return the deploys whose changes would be lost if the stack were restored to the time `at_s`."""
    current = find_current_deploy(state, stack)
    return [
        row
        for row in list_deploys(state, stack)
        if row.status is StackDeployStatus.SUCCEEDED and (row.finished_at_s or 0.0) > at_s
        if not row.changes_nothing and (current is None or row.number <= current.number)
    ]


def describe_deploys_lost_by_restore(state: State, stack: str, at_s: float) -> str:
    """Describe the deploys that a restore would revert, as in ``deploys 4, 5 (commit 0a1b2c3d4e)``, or return ""."""
    rows = list_deploys_lost_by_restore(state, stack, at_s)
    names = [
        f"{row.number} (commit {row.source.commit[:10]})" if row.source.commit else f"{row.number}" for row in rows
    ]
    earlier = ["earlier ones"] * (len(names) > _MAX_NAMED)
    return f"deploy{'s' * (len(rows) > 1)} {', '.join([*names[-_MAX_NAMED:], *earlier])}" if rows else ""

"""Starts the runs of CI/CD pipelines that have a cron schedule.

If several scheduled times passed while there was no leader, only one run starts.
"""

from consensus.commands import SchedulePipeline
from consensus.model.cron_schedule import last_due_s, next_due_s
from consensus.model.pipeline import Pipeline
from consensus.store import secondary_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State
from runtime.supervision.error_boundary import PersistentErrorBoundary, catch_and_report

_NEVER = float("inf")
_RECENT_S = 60.0
"""Minimum age at which an existing run is accepted as proof that a scheduled time was already handled.

A younger run may be a late run for the previous scheduled time.
"""


class PipelineSchedulePlanner:
    """Plans scheduled runs for one leadership term, caching due times so that idle rounds cost nothing."""

    def __init__(self) -> None:
        self._pipelines: Map[str, Pipeline] = Map()
        self._due: dict[str, tuple[Pipeline, float]] = {}
        self._units = PersistentErrorBoundary("pipeline")

    @property
    def due_at_s(self) -> float:
        """When the next run is due, in Unix seconds."""
        return min((at_s for _, at_s in self._due.values()), default=_NEVER)

    def plan(self, state: State, wall_s: float) -> list[SchedulePipeline]:
        """Return the commands that start the runs that are due. `wall_s` is Unix time."""
        if state.pipelines is not self._pipelines:
            self._update_due_times(state.pipelines)
        commands = []
        for name, (pipeline, at_s) in self._due.items():
            with catch_and_report(f"pipeline {name}"):
                triggers = pipeline.spec.trigger_config
                if at_s <= wall_s and triggers.schedule is not None:
                    until_s = last_due_s(triggers.schedule, triggers.time_zone, pipeline.scheduled_until_s, wall_s)
                    due_s = at_s if until_s is None else until_s
                    if _has_run_for_due_time(state, name, due_s, wall_s):
                        self._due[name] = pipeline, next_due_s(triggers.schedule, triggers.time_zone, due_s)
                    else:
                        commands.append(SchedulePipeline(name=name, scheduled_at_s=due_s))
        return commands

    def _update_due_times(self, pipelines: Map[str, Pipeline]) -> None:
        known, self._due, self._pipelines = self._due, {}, pipelines
        for name in sorted({*pipelines, *self._units.failed}):
            with self._units.guard(name):
                pipeline = pipelines.get(name)
                if pipeline is not None and (triggers := pipeline.spec.trigger_config).schedule is not None:
                    before, at_s = known.get(name, (None, 0.0))
                    if before is not pipeline:
                        at_s = next_due_s(triggers.schedule, triggers.time_zone, pipeline.scheduled_until_s)
                    self._due[name] = pipeline, at_s


def _has_run_for_due_time(state: State, name: str, due_s: float, wall_s: float) -> bool:
    """Return whether the run for `due_s` has already started, as happens if a wrong clock rewound the schedule."""
    runs = (state.pipeline_runs[key] for key in state.find(secondary_indexes.RUNS_BY_PIPELINE, name))
    return any(run.reason == "schedule" and due_s <= run.created_at_s < wall_s - _RECENT_S for run in runs)

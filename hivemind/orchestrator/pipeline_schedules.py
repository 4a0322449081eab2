"""Begins the runs of pipelines with a schedule.

If several instants of a schedule have passed without a leader, only one run begins.
"""

from __future__ import annotations

from consensus.commands import SchedulePipeline
from consensus.model.pipeline import Pipeline
from consensus.model.schedule import last_due_s, next_due_s
from consensus.store import lookups
from consensus.store.persistent_map import Map
from consensus.store.state import State
from runtime.supervision.containment import Units, contained

_NEVER = float("inf")
_RECENT_S = 60.0
"""A more recent run may be a late one for the previous instant."""


class PipelineSchedules:
    """Remembers when each pipeline is due, so that a round costs nothing while none is. For one term."""

    def __init__(self) -> None:
        self._pipelines: Map[str, Pipeline] = Map()
        self._due: dict[str, tuple[Pipeline, float]] = {}
        self._units = Units("pipeline")

    @property
    def due_at_s(self) -> float:
        """When the next run begins, in Unix seconds."""
        return min((at_s for _, at_s in self._due.values()), default=_NEVER)

    def plan(self, state: State, wall_s: float) -> list[SchedulePipeline]:
        """`wall_s` is Unix time."""
        if state.pipelines is not self._pipelines:
            self._look_at(state.pipelines)
        commands = []
        for name, (pipeline, at_s) in self._due.items():
            with contained(f"pipeline {name}"):
                triggers = pipeline.spec.trigger_config
                if at_s <= wall_s and triggers.schedule is not None:
                    until_s = last_due_s(triggers.schedule, triggers.time_zone, pipeline.scheduled_until_s, wall_s)
                    due_s = at_s if until_s is None else until_s
                    if _has_run(state, name, due_s, wall_s):
                        self._due[name] = pipeline, next_due_s(triggers.schedule, triggers.time_zone, due_s)
                    else:
                        commands.append(SchedulePipeline(name=name, scheduled_at_s=due_s))
        return commands

    def _look_at(self, pipelines: Map[str, Pipeline]) -> None:
        known, self._due, self._pipelines = self._due, {}, pipelines
        for name in sorted({*pipelines, *self._units.failed}):
            with self._units.guard(name):
                pipeline = pipelines.get(name)
                if pipeline is not None and (triggers := pipeline.spec.trigger_config).schedule is not None:
                    before, at_s = known.get(name, (None, 0.0))
                    if before is not pipeline:
                        at_s = next_due_s(triggers.schedule, triggers.time_zone, pipeline.scheduled_until_s)
                    self._due[name] = pipeline, at_s


def _has_run(state: State, name: str, due_s: float, wall_s: float) -> bool:
    """Return whether the run of `due_s` began before a clock that was behind had the schedule rewound."""
    runs = (state.pipeline_runs[key] for key in state.find(lookups.RUNS_BY_PIPELINE, name))
    return any(run.reason == "schedule" and due_s <= run.created_at_s < wall_s - _RECENT_S for run in runs)

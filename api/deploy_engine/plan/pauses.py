"""Decides which paused services a deploy leaves paused, and names those that it keeps or resumes. Does no I/O."""

from collections.abc import Collection, Iterator

from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.plan.stages import DeployPlan
from consensus.apply.pipeline_run import USER_RUN_REASONS
from consensus.model.app_spec import AppSpec
from consensus.model.job import Job, JobSpec
from consensus.model.stack_rendering import Rendering
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.stacks.pauses import (
    find_service,
    format_resume_command,
    get_pause_records,
    is_service_stopped,
    list_paused_services,
)
from consensus.store.state import State


def select_pauses_for_run(state: State, stack: str, run_id: str, rendering: Rendering | None) -> frozenset[str]:
    """Return the services that stay paused when the pipeline run `run_id` deploys `rendering`.

    A deploy that a user has requested, with or without a run, resumes all. Any other resumes only the apps whose
    replica count it changes.
    """
    run = state.pipeline_runs.get(run_id)
    if not run_id or (run is not None and run.reason in USER_RUN_REASONS):
        return frozenset()
    old, new = map(_map_replica_counts, (find_rendering(state, stack), rendering))
    resized = (name for name in old.keys() & new.keys() if old[name] != new[name])
    return frozenset(list_paused_services(state, stack)).difference(resized)


def _map_replica_counts(rendering: Rendering | None) -> dict[str, tuple[str, int | None]]:
    """Return each app's mode, and the replica count that the files or settings specify, if any."""
    if rendering is None:
        return {}
    return {name: (it.mode, None if name in rendering.unsized else it.replicas) for name, it in rendering.apps.items()}


def select_pauses_for_rollback(
    state: State, stack: str, *, is_requested: bool, scaled: Collection[str] = ()
) -> frozenset[str]:
    """Return the services that are paused after a rollback.

    An automatic rollback also returns to the pauses that the failed deploy has ended, except for the apps that a user
    has `scaled` since.
    """
    resumed = set() if is_requested else set(get_pause_records(state, stack)).difference(scaled)
    return frozenset(resumed.union(list_paused_services(state, stack), select_suspended_jobs(state, stack, scaled)))


def select_suspended_jobs(state: State, stack: str, names: Collection[str]) -> frozenset[str]:
    """Return those of `names` that are suspended jobs, also if their whole stack was stopped."""
    services = {name: find_service(state, stack, name) for name in names}
    return frozenset(name for name, each in services.items() if isinstance(each, Job) and each.is_paused)


def describe_pauses(plan: DeployPlan, noun: str = "deploy") -> Iterator[str]:
    """Yield a warning that names the stopped services that a plan starts, and one for each that it leaves paused."""
    if resumed := list_resumed_services(plan):
        yield f"this {noun} resumes {', '.join(resumed)}, which {'was' if len(resumed) == 1 else 'were'} stopped"
    for name in sorted(plan.wanted.paused.intersection(plan.wanted.specs)):
        yield f"{name} stays paused; {format_resume_command(plan.state, plan.stack, name)} resumes it"


def list_resumed_services(plan: DeployPlan) -> list[str]:
    """Return the stopped services that a plan starts."""
    return sorted({each.name for each in plan.changes if _resumes_service(plan, each)})


def _resumes_service(plan: DeployPlan, change: PlannedChange) -> bool:
    if change.kind not in ("app", "job") or change.verb not in ("start", "update"):
        return False
    service, after = find_service(plan.state, plan.stack, change.name), change.after
    if service is None or not is_service_stopped(plan.state, service):
        return False
    if isinstance(after, AppSpec):
        return plan.wanted.starts and change.name not in plan.wanted.paused if after.is_global else after.replicas > 0
    return not (isinstance(after, JobSpec) and after.suspended)

"""Evaluates the dependencies that a new version of a scheduled job waits for before its first run.

As with apps, dependencies apply only to the first start. Once they have been satisfied for a version of the job's
containers, that version runs regardless of their later state, even if a rollback brings it back after a failed
migration.
"""

import hashlib
from collections.abc import Iterator

import msgspec

from consensus.model.dependency import Dependency
from consensus.model.deployment import DeploymentStatus
from consensus.model.job import Job, JobSpec
from consensus.model.namespace import strip_namespace
from consensus.model.task_wait_reasons import AwaitsApps, format_wait_reason
from consensus.queries.apps.dependencies import evaluate_dependency, list_transitive_dependencies
from consensus.queries.backups.restores import is_paused_by_restore
from consensus.store import secondary_indexes
from consensus.store.state import State


def hash_job_container_spec(spec: JobSpec) -> str:
    """Return a fingerprint of the job's containers, excluding its schedule and run settings."""
    return hashlib.blake2b(msgspec.json.encode(spec.task_spec, order="sorted"), digest_size=12).hexdigest()


def has_pending_dependencies(job: Job) -> bool:
    """Return whether the job has dependencies that have not yet been satisfied for its current version."""
    return bool(job.spec.depends_on) and job.released_for != hash_job_container_spec(job.spec)


def explain_run_blocker(state: State, job: Job) -> str:
    """Return why the job may not start a run, or "" if it may."""
    if is_paused_by_restore(state, job.spec):
        return "waits for the restore of its stack"
    if not has_pending_dependencies(job):
        return ""
    measured = (
        evaluate_dependency(state, each, awaits_updates=True) for each in _list_required_dependencies(state, job)
    )
    if awaited := tuple(each for each in measured if each is not None):
        return format_wait_reason(AwaitsApps(awaited), job.name)
    failed = [strip_namespace(each.app) for each in job.spec.depends_on if _has_failed_update(state, job, each.app)]
    return f"waits for a successful update of {', '.join(failed)}" if failed else ""


def list_dependent_jobs(state: State, apps: frozenset[str]) -> set[str]:
    """Return the jobs that depend on any of `apps`, directly or transitively."""
    if not state.jobs:
        return set()
    reached, unvisited = set(apps), list(apps)
    while unvisited:
        new = set(state.get_indexed_keys(secondary_indexes.APPS_BY_DEPENDENCY, unvisited.pop())) - reached
        reached |= new
        unvisited += new
    return {job for app in reached for job in state.get_indexed_keys(secondary_indexes.JOBS_BY_DEPENDENCY, app)}


def _list_required_dependencies(state: State, job: Job) -> Iterator[Dependency]:
    """Yield the job's direct dependencies, and the migrations that these depend on.

    The migrations must be checked separately, because an app's old version can be up before they have run.
    """
    direct = [each.app for each in job.spec.depends_on]
    yield from job.spec.depends_on
    indirect = (each for each in list_transitive_dependencies(state, direct) if each.condition == "completed")
    yield from {each.app: each for each in indirect if each.app not in direct}.values()


def _has_failed_update(state: State, job: Job, name: str) -> bool:
    """Return whether the app is still at its old version because the update deployed with the job has failed."""
    app = state.apps[name]
    last = state.find_active_deployment(app) or state.deployments.get(app.failed_rollout or "")
    if last is None or job.last_update.is_after(last.creation):
        return False
    return last.id == app.failed_rollout or last.status is DeploymentStatus.ROLLING_BACK

"""Applies commands for batch and cron jobs: users' changes, and the leader's decisions about their runs."""

from msgspec.structs import replace

from consensus.apply import job_run as runs
from consensus.apply.app import check_priority_class
from consensus.apply.draft import Draft
from consensus.apply.namespace_isolation import check_cross_namespace_references, check_same_namespace
from consensus.apply.secret_version_pins import check_secrets_and_configs_exist, find_newest_versions, pin_versions
from consensus.apply.security_policy import check_image_policies
from consensus.apply.task import mark_for_removal
from consensus.apply.volume import create_missing_volumes
from consensus.commands import (
    AttemptRun,
    CreateJob,
    DeleteJob,
    EndRun,
    ForgetRuns,
    ReleaseJob,
    ScheduleRun,
    SuspendJob,
    TriggerJob,
    UpdateJob,
)
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import SCHEDULED_SERVICES
from consensus.model.cluster import REHEARSAL
from consensus.model.event import EventType
from consensus.model.job import Job
from consensus.model.job_run import JobRunStatus, Run
from consensus.model.namespace import format_for_url
from consensus.outcomes import AnyOutcome, Done, RunStarted, conflict, not_found
from consensus.queries.rollouts.job_dependencies import (
    explain_run_blocker,
    has_pending_dependencies,
    hash_job_container_spec,
)
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.queries.security.process_engine_confinement import should_confine_workload
from consensus.store.quota_usage import compute_run_usage, count_active_runs, describe_quota_excess


def create(draft: Draft, command: CreateJob) -> AnyOutcome:
    spec = command.spec
    if spec.name in draft.state.jobs:
        return conflict(f"job {spec.name!r} already exists; PUT /jobs/{format_for_url(spec.name)} changes it")
    if spec.name in draft.state.apps:
        return conflict(f"an app is called {spec.name!r}: its containers and the job's could not be told apart")
    refusal = (
        check_cross_namespace_references(draft, spec)
        or check_secrets_and_configs_exist(draft, spec)
        or check_priority_class(draft, spec)
        or check_image_policies(draft, spec)
    )
    if refusal is not None:
        return refusal
    revision = draft.put_spec(spec.task_spec)
    job = Job(
        spec=spec,
        revision=revision,
        created_at_s=draft.time_s,
        updated_at_s=draft.time_s,
        updated_index=draft.moment_index,
        scheduled_until_s=draft.time_s,
        confined=should_confine_workload(draft.state, draft.reach),
    )
    draft.put_job(job)
    create_missing_volumes(draft, spec)
    return _begin_run_if_unscheduled(draft, job, "created") or Done()


def _begin_run_if_unscheduled(draft: Draft, job: Job, reason: str) -> RunStarted | None:
    """Begin the only run of a job without a schedule, unless the job is suspended or has begun it already."""
    if job.spec.schedule is not None or job.spec.suspended or job.next_number > 1:
        return None
    return _begin_run(draft, job, reason)


def _begin_run(draft: Draft, job: Job, reason: str, scheduled_at_s: float | None = None) -> RunStarted:
    draft.put_job(replace(job, next_number=job.next_number + 1))
    run, tasks = runs.begin(
        draft,
        job.name,
        _prepare_spec_revision_for_run(draft, job),
        job.spec.policy,
        reason=reason,
        number=job.next_number,
        scheduled_at_s=scheduled_at_s,
        alone=job.spec.concurrency_policy != "allow",
    )
    return RunStarted(run_id=run.id, task_ids=[task.id for task in tasks])


def _prepare_spec_revision_for_run(draft: Draft, job: Job) -> int:
    """Return the spec revision for a new run.

    If the job uses secrets or config files, this is a new revision pinned to their newest versions. Otherwise it is the
    job's current revision.
    """
    spec = draft.state.specs[job.name, job.revision]
    versions = find_newest_versions(draft.state, spec)
    return draft.put_spec(pin_versions(spec, versions)) if versions else job.revision


def update(draft: Draft, command: UpdateJob) -> AnyOutcome:
    spec = command.spec
    job = draft.state.jobs.get(spec.name)
    if job is None:
        return not_found("job", spec.name)
    refusal = (
        check_same_namespace(spec.name, job.spec, spec)
        or check_cross_namespace_references(draft, spec)
        or check_secrets_and_configs_exist(draft, spec)
        or check_priority_class(draft, spec)
        or check_image_policies(draft, spec)
    )
    if refusal is not None:
        return refusal
    before = job
    revision = draft.put_spec(spec.task_spec)
    confined = job.confined or should_confine_workload(draft.state, draft.reach)
    is_paused = job.is_paused and spec.suspended
    job = replace(
        job,
        spec=spec,
        revision=revision,
        updated_at_s=draft.time_s,
        updated_index=draft.moment_index,
        confined=confined,
        is_paused=is_paused,
    )
    if (spec.schedule, spec.time_zone, spec.suspended) != (
        before.spec.schedule,
        before.spec.time_zone,
        before.spec.suspended,
    ):
        # Do not start runs for times at which the new schedule would have been due before this change.
        job = replace(job, scheduled_until_s=draft.time_s, skipped="")
    draft.put_job(job)
    draft.delete_unused_specs(job.name, [before.revision])
    create_missing_volumes(draft, spec)
    return _begin_run_if_unscheduled(draft, job, "created") or Done()


def set_suspended(draft: Draft, command: SuspendJob) -> AnyOutcome:
    job = draft.state.jobs.get(command.name)
    if job is None:
        return not_found("job", command.name)
    if job.spec.suspended is command.suspended:
        return Done()
    spec = replace(job.spec, suspended=command.suspended)
    is_paused = command.suspended and draft.state.feature_level >= SCHEDULED_SERVICES
    job = replace(
        job,
        spec=spec,
        updated_at_s=draft.time_s,
        updated_index=draft.moment_index,
        scheduled_until_s=draft.time_s,
        is_paused=is_paused,
    )
    draft.put_job(job)
    return _begin_run_if_unscheduled(draft, job, "created") or Done()


def _list_active_runs(draft: Draft, job: Job) -> list[Run]:
    return [run for run in draft.state.list_runs(job.name) if not run.status.finished]


def _apply_concurrency_policy(draft: Draft, job: Job) -> str:
    """Enforce the concurrency policy before a new run. Return why the run cannot start, or "".

    With the policy `replace`, this stops the active runs.
    """
    active = _list_active_runs(draft, job)
    if active and job.spec.concurrency_policy == "forbid":
        return f"run {active[0].id} goes on, and concurrency_policy is forbid"
    if job.spec.concurrency_policy == "replace":
        for run in active:
            runs.finish(draft, run, JobRunStatus.STOPPED, "a later run takes its place")
    return ""


def trigger_manual_run(draft: Draft, command: TriggerJob) -> AnyOutcome:
    job = draft.state.jobs.get(command.name)
    if job is None:
        return not_found("job", command.name)
    if hold := explain_run_blocker(draft.state, job):
        return conflict(f"the new version of job {job.name!r} {hold}")
    obstacle = _apply_concurrency_policy(draft, job) or _explain_tenant_run_blocker(draft, job)
    if obstacle:
        return conflict(obstacle)
    return _begin_run(draft, job, "manual")


def start_scheduled_run(draft: Draft, command: ScheduleRun) -> AnyOutcome:
    """Start or skip a scheduled run.

    A due time that was already handled, for example by a previous leader, is ignored. If a deploy is holding back the
    job's new version, nothing happens and the run stays due.
    """
    job = draft.state.jobs.get(command.job)
    if job is None:
        return not_found("job", command.job)
    if command.scheduled_at_s <= job.scheduled_until_s or job.spec.suspended or explain_run_blocker(draft.state, job):
        return Done()
    job = replace(job, scheduled_until_s=command.scheduled_at_s)
    stop = (
        REHEARSAL
        if draft.state.is_restore_rehearsal
        else explain_stopped_delegate(draft.state, "job", job.name, draft.time_s)
    )
    skipped = command.skip or stop or _apply_concurrency_policy(draft, job) or _explain_tenant_run_blocker(draft, job)
    if skipped:
        at = format_utc(command.scheduled_at_s)
        draft.put_job(replace(job, skipped=f"{at}: {skipped}"))
        draft.emit_event(EventType.RUN_SKIPPED, [f"job/{job.name}"], job=job.name, scheduled_at=at, message=skipped)
        return Done()
    return _begin_run(draft, job, "schedule", command.scheduled_at_s)


def release(draft: Draft, command: ReleaseJob) -> AnyOutcome:
    job = draft.state.jobs.get(command.job)
    if job is not None and has_pending_dependencies(job) and not explain_run_blocker(draft.state, job):
        draft.put_job(replace(job, released_for=hash_job_container_spec(job.spec)))
    return Done()


def _explain_tenant_run_blocker(draft: Draft, job: Job) -> str:
    """Return why the tenant's quotas or its suspension forbid another run, or "" if they allow it."""
    tenant = draft.state.find_tenant(job.spec.namespace)
    if tenant is not None and tenant.suspended:
        return f"tenant {tenant.id!r} is suspended"
    if not count_active_runs(draft.state, job):
        return ""  # The first run is already counted against the quota.
    exceeded = describe_quota_excess(draft.state, job.spec.namespace, compute_run_usage(job))
    return f"this exceeds a quota: {exceeded}" if exceeded else ""


def delete(draft: Draft, command: DeleteJob) -> AnyOutcome:
    job = draft.state.jobs.get(command.name)
    if job is None:
        return not_found("job", command.name)
    for run in draft.state.list_runs(job.name):
        if not run.status.finished:
            runs.finish(draft, run, JobRunStatus.STOPPED, "the job was deleted")
        _delete_run_and_tasks(draft, run)
    draft.delete_job(job)
    return Done()


def start_run_attempts(draft: Draft, command: AttemptRun) -> AnyOutcome:
    run = draft.state.runs.get(command.run_id)
    if run is None:
        return not_found("run", command.run_id)
    if not run.status.finished:
        runs.create_attempt_tasks(draft, run, command.slots)
    return Done()


def end_run(draft: Draft, command: EndRun) -> AnyOutcome:
    run = draft.state.runs.get(command.run_id)
    if run is None:
        return not_found("run", command.run_id)
    if run.status.finished:
        return conflict(f"run {run.id!r} is over: it is {run.status}")
    runs.finish(draft, run, command.status, command.message)
    return Done()


def delete_finished_runs(draft: Draft, command: ForgetRuns) -> AnyOutcome:
    for run_id in command.run_ids:
        run = draft.state.runs.get(run_id)
        if run is not None and run.status.finished:
            _delete_run_and_tasks(draft, run)
    return Done()


def _delete_run_and_tasks(draft: Draft, run: Run) -> None:
    draft.delete_run(draft.state.runs[run.id])
    for task in [task for task in draft.state.list_app_tasks(run.owner) if task.run == run.id]:
        mark_for_removal(draft, task)

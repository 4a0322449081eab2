"""Job definitions. A job runs tasks to completion, either once or on a cron schedule."""

from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field
from msgspec.structs import fields, replace

from consensus.model.app_spec import AppSpec
from consensus.model.cron_schedule import schedule_problems
from consensus.model.dependency import Dependency, dependency_problems
from consensus.model.job_run import RunPolicy
from consensus.model.moment import Moment
from consensus.model.sizes_and_durations import Duration, catch_parse_problems, duration_s
from consensus.model.workload import WorkloadSpec

MAX_COMPLETIONS = 1000
Count = Annotated[int, Meta(ge=1, le=MAX_COMPLETIONS)]
Kept = Annotated[int, Meta(ge=0, le=100)]


class KeptRuns(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """How many finished runs are kept, with their logs.

    Attributes:
        succeeded, failed: how many of the most recent runs with that outcome are kept. Stopped runs count as failed.
    """

    succeeded: Kept = 3
    failed: Kept = 3


class JobSpec(WorkloadSpec, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A job specification: the body of ``POST /jobs``, stored and returned as submitted.

    Without `schedule`, the job runs once, immediately.

    Attributes:
        kind: only `job`.
        schedule: a cron expression with five fields, or six with seconds first, or a shortcut such as ``@daily``.
        time_zone: the IANA name of the schedule's time zone.
        concurrency_policy: if the previous run is unfinished, ``allow`` runs both, ``forbid`` skips the new one, and
            ``replace`` stops the old one. The last two never overlap containers of different runs.
        starting_deadline: runs that are delayed for longer than this are skipped.
        suspended: prevents new runs.
        completions: how many containers must succeed.
        parallelism: how many containers run at a time.
        backoff_limit: how many failed attempts a run may have.
        retry_delay: the delay before the first retry, doubled for each further one.
        timeout: the limit for a run and its retries, excluding the wait for earlier runs.
        history: how many finished runs are kept.
        depends_on: the apps that must be up before a new version first runs. A run that is due meanwhile starts
            afterwards.
    """

    kind: Literal["job"] = "job"
    schedule: Annotated[str, Meta(min_length=1, max_length=200)] | None = None
    time_zone: Annotated[str, Meta(min_length=1, max_length=64)] = "UTC"
    concurrency_policy: Literal["allow", "forbid", "replace"] = "allow"
    starting_deadline: Duration | None = None
    suspended: bool = False
    completions: Count = 1
    parallelism: Count = 1
    backoff_limit: Annotated[int, Meta(ge=0, le=100)] = 6
    retry_delay: Duration = "10s"
    timeout: Duration | None = None
    history: KeptRuns = KeptRuns()
    depends_on: list[Dependency] = field(default_factory=list)

    @property
    def starting_deadline_s(self) -> float:
        return float("inf") if self.starting_deadline is None else duration_s(self.starting_deadline)

    @property
    def policy(self) -> RunPolicy:
        return RunPolicy(
            completions=self.completions,
            parallelism=self.parallelism,
            backoff_limit=self.backoff_limit,
            retry_delay_s=duration_s(self.retry_delay),
            timeout_s=None if self.timeout is None else duration_s(self.timeout),
        )

    @property
    def task_spec(self) -> AppSpec:
        """The job's container settings as an `AppSpec`, the form in which nodes read a task's spec."""
        return AppSpec(replicas=0, **{name: getattr(self, name) for name in WorkloadSpec.__struct_fields__})

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from super().problems()
        yield from self.health_check_problems(has_tcp_port=False)
        for name in ("startup_check", "readiness_check"):
            if getattr(self, name) is not None:
                yield name, "expected none: a job gets no requests and is not checked"
        for name in ("starting_deadline", "retry_delay", "timeout"):
            if (value := getattr(self, name)) is not None:
                yield from catch_parse_problems(name, duration_s, value)
        if self.timeout in (0, 0.0):
            yield "timeout", "expected more than 0 seconds"
        for where, container in self.containers:
            for i, mount in enumerate(container.volumes):
                if mount.per_replica:
                    yield f"{where}volumes[{i}].per_replica", "expected false: a job has no replicas"
        yield from dependency_problems(self.name, self.depends_on)
        for i, dependency in enumerate(self.depends_on):
            if dependency.restart:
                yield f"depends_on[{i}].restart", "expected false: each run of a job starts new containers"
        if self.schedule is not None:
            yield from schedule_problems(self.schedule, self.time_zone)
        else:
            for name in ("time_zone", "concurrency_policy", "starting_deadline"):
                if getattr(self, name) != _DEFAULTS[name]:
                    yield name, "expected schedule, too: without it, the job runs only once"
            if self.depends_on:
                yield "depends_on", "expected schedule, too: without it, the job runs right away"


_DEFAULTS = {each.name: each.default for each in fields(JobSpec)}


class Job(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A job's stored state.

    Attributes:
        revision: the Raft log index at which the spec of the job's tasks was stored.
        next_number: the number of the next run.
        scheduled_until_s: the latest scheduled time whose run was started or skipped, in Unix seconds.
        skipped: the reason why a run was most recently skipped.
        confined: whether the job was written by a user who is limited to some namespaces. The process engine (which
            runs tasks as plain host processes) then runs the job only on nodes that trust its namespace.
        released_for: a hash of the latest container spec that was allowed to run because the apps in `depends_on` were
            up.
        is_paused: whether `suspended` was set by a suspend request rather than by a submitted spec. If so, starting the
            job's stack resumes the job.
        updated_index: see `Moment`.
    """

    spec: JobSpec
    revision: int
    created_at_s: float
    updated_at_s: float
    next_number: int = 1
    scheduled_until_s: float = 0.0
    skipped: str = ""
    confined: bool = False
    released_for: str = ""
    is_paused: bool = False
    updated_index: int = 0

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def unpaused_spec(self) -> JobSpec:
        """The spec without a temporary pause, for use in a rollback.

        If a rollback restored the pause as part of the spec, starting the stack would not resume the job.
        """
        return replace(self.spec, suspended=False) if self.is_paused else self.spec

    @property
    def last_update(self) -> Moment:
        return Moment(self.updated_at_s, self.updated_index)

"""Runs: one-off executions whose tasks must run to successful completion.

Jobs and deployment hooks create runs. A run's `owner` names the job or hook. The run's tasks store that name in their
`app` field, and their spec is looked up by the owner and the run's revision. The tasks' logs are kept until the run is
deleted.
"""

import enum

from msgspec import Struct

MAX_RETRY_DELAY_S = 360.0
"""The same limit as for Kubernetes jobs."""
MAX_LOST_ATTEMPTS = 200
"""A node retains no more logs than this."""


class JobRunStatus(enum.StrEnum):
    """The status of a run. `stopped` means stopped by a user, or by a later run that replaced this one."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    STOPPED = "stopped"

    @property
    def finished(self) -> bool:
        return self is not JobRunStatus.RUNNING


class RunPolicy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The completion, retry and timeout rules of a run.

    `completions` tasks must succeed within `timeout_s`, with at most `parallelism` running at a time. The run fails
    when more than `backoff_limit` attempts have failed. Attempts stopped by a node drain do not count, except with a
    limit of 0, which guarantees that no task starts twice. The first retry waits `retry_delay_s`, and the delay doubles
    with each further retry.
    """

    completions: int = 1
    parallelism: int = 1
    backoff_limit: int = 6
    retry_delay_s: float = 10.0
    timeout_s: float | None = None

    def delay_s(self, failures: int) -> float:
        """Return the backoff delay before the next attempt."""
        return min(MAX_RETRY_DELAY_S, self.retry_delay_s * 2.0 ** min(failures - 1, 30))


class LostAttempt(Struct, frozen=True, kw_only=True):
    """An attempt whose container was left on a lost node, which has its log if it returns."""

    task_id: str
    slot: int
    node_id: str


class Run(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of one run of a job or hook.

    Its tasks occupy slots numbered from 1 to `completions`. `completed` lists the slots whose task has succeeded.

    Attributes:
        number: the run's sequence number for its owner, starting at 1.
        reason: why the run was created: ``schedule``, ``manual`` or ``created``.
        scheduled_at_s: the run's scheduled time, in Unix seconds.
        free_at_s: when the earlier runs that blocked this run ended; infinity while it is still waiting.
        retry_at_s: the earliest start of the next attempt.
        message: why the run failed or was stopped, what it is waiting for, or the message of the last failed attempt.
        lost_attempts: the newest attempts whose tasks no longer say which node has their logs.
    """

    id: str
    owner: str
    revision: int
    policy: RunPolicy = RunPolicy()
    number: int = 1
    reason: str = ""
    scheduled_at_s: float | None = None
    created_at_s: float
    free_at_s: float = 0.0
    status: JobRunStatus = JobRunStatus.RUNNING
    message: str = ""
    failures: int = 0
    completed: tuple[int, ...] = ()
    retry_at_s: float = 0.0
    finished_at_s: float | None = None
    lost_attempts: tuple[LostAttempt, ...] = ()

    @property
    def timeout_at_s(self) -> float:
        """The time at which the run times out. Time spent waiting for earlier runs does not count."""
        began_at_s = max(self.created_at_s, self.free_at_s)
        return float("inf") if self.policy.timeout_s is None else began_at_s + self.policy.timeout_s

    @property
    def waits(self) -> bool:
        """Whether the run is waiting for the tasks of earlier runs to end."""
        return self.free_at_s == float("inf")

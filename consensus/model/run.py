"""Runs: work that is done once, by tasks that have to succeed. Their logs are kept until the run is forgotten.

Jobs and the hooks of deployments create runs. The `owner` of a run is the `app` of its tasks, and (owner, revision) is
the key of their spec.
"""

from __future__ import annotations

import enum

from msgspec import Struct

LONGEST_RETRY_DELAY_S = 360.0
"""Kubernetes' limit for jobs."""


class JobRunStatus(enum.StrEnum):
    """`stopped`: by a user, or by a later run that replaces this one."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    STOPPED = "stopped"

    @property
    def finished(self) -> bool:
        return self is not JobRunStatus.RUNNING


class RunPolicy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`completions` tasks have to succeed within `timeout_s`, at most `parallelism` of them at a time.

    The run fails when more than `backoff_limit` attempts have failed. Attempts that a drain stopped do not count,
    except with a limit of 0, which means that no task starts twice. The first retry waits `retry_delay_s`, each further
    one twice as long.
    """

    completions: int = 1
    parallelism: int = 1
    backoff_limit: int = 6
    retry_delay_s: float = 10.0
    timeout_s: float | None = None

    def delay_s(self, failures: int) -> float:
        """The pause before the next attempt."""
        return min(LONGEST_RETRY_DELAY_S, self.retry_delay_s * 2.0 ** min(failures - 1, 30))


class Run(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The slots of its tasks are numbered from 1 to `completions`; the tasks in `completed` have succeeded.

    Attributes:
        number: counts the runs of one owner, from 1.
        reason: why it was created, in one word: ``schedule``, ``manual``, ``created``.
        scheduled_at_s: its instant in the schedule, in Unix seconds.
        free_at_s: when the earlier runs that it had to wait for had ended; infinity while it waits.
        retry_at_s: the earliest start of the next attempt.
        message: why it failed or was stopped, what it waits for, or the message of the last failed attempt.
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

    @property
    def ends_by_s(self) -> float:
        """When the timeout is over. The time in which it waited for earlier runs does not count."""
        began_at_s = max(self.created_at_s, self.free_at_s)
        return float("inf") if self.policy.timeout_s is None else began_at_s + self.policy.timeout_s

    @property
    def waits(self) -> bool:
        """Whether the run waits for the tasks of earlier runs."""
        return self.free_at_s == float("inf")

"""Jobs and their runs: requests by users and decisions by the leader."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.job import JobSpec
from consensus.model.run import JobRunStatus


class CreateJob(Command, frozen=True):
    spec: JobSpec


class UpdateJob(Command, frozen=True):
    """Replaces the whole spec. Running runs are not affected."""

    spec: JobSpec


class SuspendJob(Command, frozen=True):
    """Suspends or resumes a job's schedule. Running runs continue, and missed due times are not made up for."""

    name: str
    suspended: bool


class TriggerJob(Command, frozen=True):
    """Begins a run now, at a user's request."""

    name: str


class DeleteJob(Command, frozen=True):
    """Deletes the job, its runs and their logs."""

    name: str


class ScheduleRun(Command, frozen=True):
    """The leader's decision to begin a run that is due. A second command for the same due time has no effect.

    Earlier due times that have not been handled are dropped. `skip`, if not empty, is the reason why no run begins.
    """

    job: str
    scheduled_at_s: float
    skip: str = ""


class ReleaseJob(Command, frozen=True):
    """Records that the dependencies of a job are up for its current version. It has no effect if they are not."""

    job: str


class AttemptRun(Command, frozen=True):
    """Creates tasks for those slots of a run that have neither an active task nor a successful one."""

    run_id: str
    slots: list[int]


class EndRun(Command, frozen=True):
    """Ends a run. Its active tasks are stopped, and their logs are kept."""

    run_id: str
    status: JobRunStatus
    message: str


class ForgetRuns(Command, frozen=True):
    """Deletes finished runs and their logs. Runs that have not finished are skipped."""

    run_ids: list[str]

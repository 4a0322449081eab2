"""Raft commands for jobs and their runs: user requests and leader decisions."""

from consensus.commands.base import Command
from consensus.model.job import JobSpec
from consensus.model.job_run import JobRunStatus


class CreateJob(Command, frozen=True):
    spec: JobSpec


class UpdateJob(Command, frozen=True):
    """Replace a job's whole spec. Runs in progress are not affected."""

    spec: JobSpec


class SuspendJob(Command, frozen=True):
    """Suspend or resume a job's schedule. Runs in progress continue, and missed runs are not made up."""

    name: str
    suspended: bool


class TriggerJob(Command, frozen=True):
    """Start a run now, at a user's request."""

    name: str


class DeleteJob(Command, frozen=True):
    """Delete the job, its runs and their logs."""

    name: str


class ScheduleRun(Command, frozen=True):
    """Start a scheduled run. Proposed by the leader; a second command for the same time has no effect.

    Earlier scheduled times that were never processed are dropped. `skip`, if not empty, is the reason why the run is
    skipped.
    """

    job: str
    scheduled_at_s: float
    skip: str = ""


class ReleaseJob(Command, frozen=True):
    """Record that a job's dependencies are up for its current version. Has no effect if they are not."""

    job: str


class AttemptRun(Command, frozen=True):
    """Create tasks for the given slots of a run, except those that have an active or successful task."""

    run_id: str
    slots: list[int]


class EndRun(Command, frozen=True):
    """End a run. Its active tasks are stopped, and their logs are kept."""

    run_id: str
    status: JobRunStatus
    message: str


class ForgetRuns(Command, frozen=True):
    """Delete finished runs and their logs. Unfinished runs are skipped."""

    run_ids: list[str]

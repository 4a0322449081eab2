# Made from _async by scripts/sync_client.py; change it there.
"""The operations of jobs."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec, name_of


class SyncJobMethods(SyncOperations):
    """The operations of jobs."""

    def jobs(self, **query: Scalar) -> Page[models.Job]:
        """List the jobs."""
        return self.list_of("/jobs", "jobs", models.Job, query)

    def create_job(self, job: Spec) -> models.JobAnswer:
        """Create a job. A job without a schedule runs once, immediately."""
        return typed(self.post("/jobs", job), models.JobAnswer)

    def job(self, name: str) -> models.JobDetail:
        """Get a job with its spec."""
        return typed(self.get(f"/jobs/{path_part(name)}"), models.JobDetail)

    def update_job(self, job: Spec) -> models.JobAnswer:
        """Replace the spec of a job for future runs.

        Without `image_digest`, the tag is resolved to its current digest in the registry.
        """
        return typed(self.put(f"/jobs/{path_part(name_of(job))}", job), models.JobAnswer)

    def delete_job(self, name: str) -> models.Done:
        """Delete a job, including its runs and their logs."""
        return typed(self.delete(f"/jobs/{path_part(name)}"), models.Done)

    def suspend_job(self, name: str) -> models.JobAnswer:
        """Suspend the schedule of a job."""
        return typed(self.post(f"/jobs/{path_part(name)}/suspend"), models.JobAnswer)

    def resume_job(self, name: str) -> models.JobAnswer:
        """Resume the schedule of a job."""
        return typed(self.post(f"/jobs/{path_part(name)}/resume"), models.JobAnswer)

    def trigger_job(self, name: str) -> models.JobAnswer:
        """Start a run of a job now."""
        return typed(self.post(f"/jobs/{path_part(name)}/trigger"), models.JobAnswer)

    def runs(self, job: str, **query: Scalar) -> Page[models.Run]:
        """List the runs of a job, newest first."""
        return self.list_of(f"/jobs/{path_part(job)}/runs", "runs", models.Run, query)

    def run(self, job: str, run_id: str) -> models.RunDetail:
        """Get a run with its containers."""
        return typed(self.get(f"/jobs/{path_part(job)}/runs/{path_part(run_id)}"), models.RunDetail)

    def stop_run(self, job: str, run_id: str) -> models.Done:
        """Stop a run. Its logs are kept."""
        return typed(self.post(f"/jobs/{path_part(job)}/runs/{path_part(run_id)}/stop"), models.Done)

    def delete_run(self, job: str, run_id: str) -> models.Done:
        """Delete a finished run and its logs."""
        return typed(self.delete(f"/jobs/{path_part(job)}/runs/{path_part(run_id)}"), models.Done)

# Made from _async by scripts/sync_client.py; change it there.
"""The operations of pipelines."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncPipelineMethods(SyncOperations):
    """The operations of pipelines."""

    def pipelines(self, **query: Scalar) -> Page[models.Pipeline]:
        """List the pipelines."""
        return self.list_of("/cicd/pipelines", "pipelines", models.Pipeline, query)

    def create_pipeline(
        self,
        repository_url: str,
        name: str,
        *,
        repository_secret: str | None = None,
        branch: str | None = None,
        poll_interval: str | int | float | None = None,
        trigger_config: Mapping[str, Any] | None = None,
        build_config: Mapping[str, Any] | None = None,
        deployment_config: Mapping[str, Any] | None = None,
        test_config: Mapping[str, Any] | None = None,
        run_config: Mapping[str, Any] | None = None,
        steps: Sequence[Mapping[str, Any]] | None = None,
        cache_config: Mapping[str, Any] | None = None,
        webhook_url: str | None = None,
        webhook_secret: str | None = None,
        status_config: Mapping[str, Any] | None = None,
        stack_config: Mapping[str, Any] | None = None,
        namespace: str | None = None,
    ) -> models.Pipeline:
        """Create a pipeline, which builds, tests and deploys an app from a git repository."""
        body = given(
            {
                "repository_url": repository_url,
                "name": name,
                "repository_secret": repository_secret,
                "branch": branch,
                "poll_interval": poll_interval,
                "trigger_config": trigger_config,
                "build_config": build_config,
                "deployment_config": deployment_config,
                "test_config": test_config,
                "run_config": run_config,
                "steps": steps,
                "cache_config": cache_config,
                "webhook_url": webhook_url,
                "webhook_secret": webhook_secret,
                "status_config": status_config,
                "stack_config": stack_config,
                "namespace": namespace,
            }
        )
        return typed(self.post("/cicd/pipelines", body), models.Pipeline)

    def pipeline(self, pipeline_id: str) -> models.PipelineDetail:
        """Get a pipeline with its settings."""
        return typed(self.get(f"/cicd/pipelines/{path_part(pipeline_id)}"), models.PipelineDetail)

    def update_pipeline(
        self,
        pipeline_id: str,
        repository_url: str,
        name: str,
        *,
        repository_secret: str | None = None,
        branch: str | None = None,
        poll_interval: str | int | float | None = None,
        trigger_config: Mapping[str, Any] | None = None,
        build_config: Mapping[str, Any] | None = None,
        deployment_config: Mapping[str, Any] | None = None,
        test_config: Mapping[str, Any] | None = None,
        run_config: Mapping[str, Any] | None = None,
        steps: Sequence[Mapping[str, Any]] | None = None,
        cache_config: Mapping[str, Any] | None = None,
        webhook_url: str | None = None,
        webhook_secret: str | None = None,
        status_config: Mapping[str, Any] | None = None,
        stack_config: Mapping[str, Any] | None = None,
        namespace: str | None = None,
    ) -> models.Done:
        """Replace the settings of a pipeline. Its webhook is unchanged."""
        body = given(
            {
                "repository_url": repository_url,
                "name": name,
                "repository_secret": repository_secret,
                "branch": branch,
                "poll_interval": poll_interval,
                "trigger_config": trigger_config,
                "build_config": build_config,
                "deployment_config": deployment_config,
                "test_config": test_config,
                "run_config": run_config,
                "steps": steps,
                "cache_config": cache_config,
                "webhook_url": webhook_url,
                "webhook_secret": webhook_secret,
                "status_config": status_config,
                "stack_config": stack_config,
                "namespace": namespace,
            }
        )
        return typed(self.put(f"/cicd/pipelines/{path_part(pipeline_id)}", body), models.Done)

    def delete_pipeline(self, pipeline_id: str) -> models.Done:
        """Delete a pipeline and its runs. The app that it deployed is kept."""
        return typed(self.delete(f"/cicd/pipelines/{path_part(pipeline_id)}"), models.Done)

    def trigger_pipeline(self, pipeline_id: str, *, tag: str | None = None) -> models.Trigger:
        """Start a run with the newest commit of the branch, or the highest tag if the pipeline builds tags."""
        body = given({"tag": tag})
        return typed(self.post(f"/cicd/pipelines/{path_part(pipeline_id)}/trigger", body), models.Trigger)

    def renew_webhook(self, pipeline_id: str) -> models.Webhook:
        """Create a push webhook for a pipeline, with a new URL and secret. The previous webhook stops working."""
        return typed(self.post(f"/cicd/pipelines/{path_part(pipeline_id)}/webhook"), models.Webhook)

    def pipeline_runs(self, pipeline_id: str, **query: Scalar) -> Page[models.PipelineRun]:
        """List the runs of a pipeline, newest first."""
        return self.list_of(f"/cicd/pipelines/{path_part(pipeline_id)}/runs", "runs", models.PipelineRun, query)

    def pipeline_run(self, pipeline_id: str, run_id: str) -> models.PipelineRun:
        """Get a run of a pipeline."""
        return typed(self.get(f"/cicd/pipelines/{path_part(pipeline_id)}/runs/{path_part(run_id)}"), models.PipelineRun)

    def cancel_pipeline_run(self, pipeline_id: str, run_id: str) -> models.Done:
        """Cancel a run. A deployment that has already started continues."""
        return typed(
            self.post(f"/cicd/pipelines/{path_part(pipeline_id)}/runs/{path_part(run_id)}/cancel"), models.Done
        )

    def rerun_pipeline(self, pipeline_id: str, run_id: str) -> models.Trigger:
        """Start a run with the commit of an earlier run, and the current settings of the pipeline."""
        return typed(
            self.post(f"/cicd/pipelines/{path_part(pipeline_id)}/runs/{path_part(run_id)}/rerun"), models.Trigger
        )

    def pipeline_run_log(self, pipeline_id: str, run_id: str, *, offset: int | None = None) -> models.PipelineLog:
        """Get a chunk of a pipeline run's log. Only the first 16 MiB are stored, on the node that executes the run."""
        return typed(
            self.get(f"/cicd/pipelines/{path_part(pipeline_id)}/runs/{path_part(run_id)}/log", offset=offset),
            models.PipelineLog,
        )

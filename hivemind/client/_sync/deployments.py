# Made from _async by scripts/sync_client.py; change it there.
"""The operations of deployments."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec, name_of


class SyncDeploymentMethods(SyncOperations):
    """The operations of deployments."""

    def deployments(self, **query: Scalar) -> Page[models.Deployment]:
        """List the deployments, newest first."""
        return self.list_of("/deployments", "deployments", models.Deployment, query)

    def create_deployment(
        self,
        app_name: str,
        *,
        image: str | None = None,
        resolve_image: bool | None = None,
        replicas: int | None = None,
        strategy: Mapping[str, Any] | None = None,
        environment: Mapping[str, str] | None = None,
        labels: Mapping[str, str] | None = None,
        image_digest: str | None = None,
        image_architectures: Sequence[str] | None = None,
    ) -> models.DeploymentCreated:
        """Create a deployment of an app without starting it. Omitted fields keep the app's current values."""
        body = given(
            {
                "app_name": app_name,
                "image": image,
                "resolve_image": resolve_image,
                "replicas": replicas,
                "strategy": strategy,
                "environment": environment,
                "labels": labels,
                "image_digest": image_digest,
                "image_architectures": image_architectures,
            }
        )
        return typed(self.post("/deployments", body), models.DeploymentCreated)

    def deployment(self, deployment_id: str) -> models.Deployment:
        """Get a deployment with its strategy, hooks and failed replicas."""
        return typed(self.get(f"/deployments/{path_part(deployment_id)}"), models.Deployment)

    def deployment_status(self, deployment_id: str) -> models.DeploymentProgress:
        """Get the progress of a deployment."""
        return typed(self.get(f"/deployments/{path_part(deployment_id)}/status"), models.DeploymentProgress)

    def execute_deployment(self, deployment_id: str) -> models.Done:
        """Start a deployment."""
        return typed(self.post(f"/deployments/{path_part(deployment_id)}/execute"), models.Done)

    def rollback_deployment(self, deployment_id: str) -> models.Done:
        """Roll back a deployment."""
        return typed(self.post(f"/deployments/{path_part(deployment_id)}/rollback"), models.Done)

    def dismiss_deployment(self, deployment_id: str) -> models.Done:
        """Dismiss the failure of a deployment.

        This resolves the alert `rollout-failed`. The app is unchanged.
        """
        return typed(self.post(f"/deployments/{path_part(deployment_id)}/dismiss"), models.Done)

    def promote_deployment(self, deployment_id: str, *, variant: str | None = None) -> models.Done:
        """Promote a deployment that is waiting for promotion.

        An A/B test requires the name of the winning `variant`.
        """
        body = given({"variant": variant})
        return typed(self.post(f"/deployments/{path_part(deployment_id)}/promote", body), models.Done)

    def update_app(self, app: Spec) -> models.Updated:
        """Replace an app's spec. The change is rolled out according to its `update_strategy`.

        Omitted fields get their defaults. So without `replicas`, the app is scaled to one replica, with a warning.

        Without `image_digest`, the tag is resolved to its current digest in the registry. The running digest is kept
        in three cases: the app comes from the catalogue, only the routes of a stack's service change, or the new
        digest was rolled back before. See `pull` to override this.
        """
        return typed(self.put(f"/apps/{path_part(name_of(app))}", app), models.Updated)

    def app_history(self, name: str, **query: Scalar) -> Page[models.Revision]:
        """List the revisions of an app, newest first."""
        return self.list_of(f"/apps/{path_part(name)}/history", "revisions", models.Revision, query)

    def rollback_app(
        self, name: str, *, to: int | None = None, strategy: Mapping[str, Any] | None = None
    ) -> models.Updated:
        """Roll back an app to a revision in its history, by default the previous one."""
        body = given({"to": to, "strategy": strategy})
        return typed(self.post(f"/apps/{path_part(name)}/rollback", body), models.Updated)

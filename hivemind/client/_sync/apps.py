# Made from _async by scripts/sync_client.py; change it there.
"""The operations of apps."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec


class SyncAppMethods(SyncOperations):
    """The operations of apps."""

    def deploy(self, app: Spec) -> models.Deployed:
        """Deploy a new app or, with `update`, update an existing one."""
        return typed(self.post("/deploy", app), models.Deployed)

    def apps(self, **query: Scalar) -> Page[models.App]:
        """List the apps."""
        return self.list_of("/apps", "apps", models.App, query)

    def app(self, name: str) -> models.AppDetail:
        """Get an app with its settings and containers."""
        return typed(self.get(f"/apps/{path_part(name)}"), models.AppDetail)

    def delete_app(self, name: str) -> models.Done:
        """Delete an app and its containers."""
        return typed(self.delete(f"/apps/{path_part(name)}"), models.Done)

    def scale(self, name: str, replicas: int) -> models.Scaled:
        """Change the number of replicas of an app."""
        return typed(self.post("/scale", {"name": name, "replicas": replicas}), models.Scaled)

    def stop_app(self, name: str) -> models.Scaled:
        """Stop an app's containers.

        The app keeps its settings, and remembers its replica count for the next start.
        """
        return typed(self.post(f"/apps/{path_part(name)}/stop"), models.Scaled)

    def start_app(self, name: str) -> models.Scaled:
        """Start a stopped app with its previous replica count, or replace replicas that have exited or failed."""
        return typed(self.post(f"/apps/{path_part(name)}/start"), models.Scaled)

    def restart(self, name: str) -> models.Done:
        """Restart an app by replacing its replicas one at a time.

        With `pull_policy: always`, the new replicas get the tag's newest image, unless the app is a service of a
        compose file.
        """
        return typed(self.post("/restart", {"name": name}), models.Done)

    def priority_classes(self, **query: Scalar) -> Page[models.PriorityClass]:
        """List the priority classes, highest value first."""
        return self.list_of("/priority-classes", "priority_classes", models.PriorityClass, query)

    def create_priority_class(self, name: str, value: int, *, description: str = "") -> models.Done:
        """Create a priority class."""
        body = {"name": name, "value": value, "description": description}
        return typed(self.post("/priority-classes", body), models.Done)

    def delete_priority_class(self, name: str) -> models.Done:
        """Delete a priority class that is not built in."""
        return typed(self.delete(f"/priority-classes/{path_part(name)}"), models.Done)

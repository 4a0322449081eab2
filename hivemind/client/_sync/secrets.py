# Made from _async by scripts/sync_client.py; change it there.
"""The operations of secrets."""

from collections.abc import Mapping

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncSecretMethods(SyncOperations):
    """The operations of secrets."""

    def secrets(self, **query: Scalar) -> Page[models.Secret]:
        """List the secrets, without their values."""
        return self.list_of("/security/secrets", "secrets", models.Secret, query)

    def create_secret(
        self,
        name: str,
        value: str,
        *,
        namespace: str | None = None,
        description: str | None = None,
        encoding: str | None = None,
        labels: Mapping[str, str] | None = None,
        type: str | None = None,
        host: str | None = None,
        username: str | None = None,
    ) -> models.Done:
        """Create a secret. Its value is encrypted before it is stored."""
        body = given(
            {
                "name": name,
                "value": value,
                "namespace": namespace,
                "description": description,
                "encoding": encoding,
                "labels": labels,
                "type": type,
                "host": host,
                "username": username,
            }
        )
        return typed(self.post("/security/secrets/create", body), models.Done)

    def create_deploy_key(self, name: str, *, namespace: str | None = None) -> models.DeployKey:
        """Create a secret with a new private SSH key, for the `repository_secret` of pipelines and stacks."""
        body = given({"name": name, "namespace": namespace})
        return typed(self.post("/security/secrets/keygen", body), models.DeployKey)

    def secret(self, name: str) -> models.SecretDetail:
        """Get a secret and its users, without its value."""
        return typed(self.get(f"/security/secrets/{path_part(name)}"), models.SecretDetail)

    def update_secret(
        self,
        name: str,
        *,
        value: str | None = None,
        encoding: str | None = None,
        description: str | None = None,
        labels: Mapping[str, str] | None = None,
        host: str | None = None,
        username: str | None = None,
        approve: int | None = None,
    ) -> models.NewestVersion:
        """Update the description of a secret, or its value, which creates a new version.

        Apps and jobs that do not pin a version get the new one. An identical value changes nothing.
        """
        body = given(
            {
                "value": value,
                "encoding": encoding,
                "description": description,
                "labels": labels,
                "host": host,
                "username": username,
                "approve": approve,
            }
        )
        return typed(self.put(f"/security/secrets/{path_part(name)}", body), models.NewestVersion)

    def delete_secret(self, name: str) -> models.Done:
        """Delete a secret that no app or job uses."""
        return typed(self.delete(f"/security/secrets/{path_part(name)}"), models.Done)

    def secret_versions(self, name: str, **query: Scalar) -> Page[models.Version]:
        """List the versions of a secret, newest first, without their values."""
        return self.list_of(f"/security/secrets/{path_part(name)}/versions", "versions", models.Version, query)

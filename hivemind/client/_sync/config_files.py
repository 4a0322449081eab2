# Made from _async by scripts/sync_client.py; change it there.
"""The operations of config files."""

from collections.abc import Mapping

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncConfigFileMethods(SyncOperations):
    """The operations of config files."""

    def config_files(self, **query: Scalar) -> Page[models.ConfigFile]:
        """List the config files."""
        return self.list_of("/config-files", "config_files", models.ConfigFile, query)

    def create_config_file(
        self,
        name: str,
        content: str,
        *,
        namespace: str | None = None,
        description: str | None = None,
        encoding: str | None = None,
        labels: Mapping[str, str] | None = None,
        allow_empty: bool | None = None,
    ) -> models.Done:
        """Create a config file."""
        body = given(
            {
                "name": name,
                "content": content,
                "namespace": namespace,
                "description": description,
                "encoding": encoding,
                "labels": labels,
                "allow_empty": allow_empty,
            }
        )
        return typed(self.post("/config-files", body), models.Done)

    def config_file(self, name: str) -> models.ConfigFileDetail:
        """Get a config file and its users, without its contents."""
        return typed(self.get(f"/config-files/{path_part(name)}"), models.ConfigFileDetail)

    def update_config_file(
        self,
        name: str,
        *,
        content: str | None = None,
        encoding: str | None = None,
        description: str | None = None,
        labels: Mapping[str, str] | None = None,
        allow_empty: bool | None = None,
        approve: int | None = None,
    ) -> models.NewestVersion:
        """Update a config file's description or contents.

        New contents create a new version, which is rolled out to the apps and jobs that do not pin a version.
        Identical contents change nothing.
        """
        body = given(
            {
                "content": content,
                "encoding": encoding,
                "description": description,
                "labels": labels,
                "allow_empty": allow_empty,
                "approve": approve,
            }
        )
        return typed(self.put(f"/config-files/{path_part(name)}", body), models.NewestVersion)

    def delete_config_file(self, name: str) -> models.Done:
        """Delete a config file that no app or job uses."""
        return typed(self.delete(f"/config-files/{path_part(name)}"), models.Done)

    def config_file_content(self, name: str, *, version: int | None = None) -> models.Content:
        """Get the contents of a config file."""
        return typed(self.get(f"/config-files/{path_part(name)}/content", version=version), models.Content)

    def config_versions(self, name: str, **query: Scalar) -> Page[models.Version]:
        """List the versions of a config file, newest first."""
        return self.list_of(f"/config-files/{path_part(name)}/versions", "versions", models.Version, query)

# Made from _async by scripts/sync_client.py; change it there.
"""The operations of new stacks."""

from collections.abc import Mapping
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncNewStackMethods(SyncOperations):
    """The operations of new stacks."""

    def check_stack_name(self, name: str) -> models.StackName:
        """Check whether a stack name is available, and get a suggested domain."""
        return typed(self.get(f"/stacks/{path_part(name)}/availability"), models.StackName)

    def inspect_repository(
        self,
        name: str,
        repository_url: str,
        *,
        repository_secret: str | None = None,
        host_key: str | None = None,
        branch: str | None = None,
        path: str | None = None,
        format: str | None = None,
        build: Mapping[str, Any] | None = None,
    ) -> models.RepositoryInspection:
        """Preview a deploy from a git repository.

        Returns the branch, build method, ports and missing variables. Nothing is stored. Requires the same
        permissions as a deploy from git. Submodules and Git LFS files are not fetched.
        """
        body = given(
            {
                "repository_url": repository_url,
                "repository_secret": repository_secret,
                "host_key": host_key,
                "branch": branch,
                "path": path,
                "format": format,
                "build": build,
            }
        )
        return typed(self.post(f"/stacks/{path_part(name)}/inspect", body), models.RepositoryInspection)

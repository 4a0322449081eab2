# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack settings."""

from collections.abc import Mapping
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncStackSettingMethods(SyncOperations):
    """The operations of stack settings."""

    def stack_settings(self, name: str) -> models.StackSettings:
        """Get the variables, routes and other settings of a stack, each with its source. Secret values are null."""
        return typed(self.get(f"/stacks/{path_part(name)}/settings"), models.StackSettings)

    def update_stack_settings(
        self,
        name: str,
        *,
        variables: Mapping[str, str | Mapping[str, Any] | None] | None = None,
        services: Mapping[str, Mapping[str, Any]] | None = None,
        build: Mapping[str, Any] | None = None,
        dry_run: bool | None = None,
        timeout: float | None = None,
    ) -> models.Stack:
        """Update the settings of a stack, and deploy the change atomically.

        Settings persist across all later deploys. This deploy reuses the running source and images. If the stack
        does not exist yet, its first deploy applies the settings. Build settings are only stored, and take effect
        with the next build.
        """
        body = given(
            {"variables": variables, "services": services, "build": build, "dry_run": dry_run, "timeout": timeout}
        )
        return typed(self.patch(f"/stacks/{path_part(name)}/settings", body), models.Stack)

    def stack_variables(self, name: str) -> models.StackVariables:
        """Get the variables to interpolate into a stack's files before a deploy. An unknown stack has none."""
        return typed(self.get(f"/stacks/{path_part(name)}/variables"), models.StackVariables)

# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack settings."""

from __future__ import annotations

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
        """Change the settings of a stack, which every later deploy keeps, and deploy them atomically.

        The deploy has the running source and images. A stack that does not exist yet gets them with its first
        deploy. Build settings are only stored, for the next build.
        """
        body = given(
            {"variables": variables, "services": services, "build": build, "dry_run": dry_run, "timeout": timeout}
        )
        return typed(self.patch(f"/stacks/{path_part(name)}/settings", body), models.Stack)

    def stack_variables(self, name: str) -> models.StackVariables:
        """Get the stack variables to apply to the files before a deploy; none for an unknown stack."""
        return typed(self.get(f"/stacks/{path_part(name)}/variables"), models.StackVariables)

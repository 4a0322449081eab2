# Made from _async by scripts/sync_client.py; change it there.
"""The operations of git stacks."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncGitStackMethods(SyncOperations):
    """The operations of git stacks."""

    def follow_repository(
        self,
        name: str,
        repository_url: str,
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
    ) -> models.StackRun:
        """Deploy a stack from a git repository, now and on each push.

        The deploys run with your permissions. This replaces any earlier repository settings.
        """
        body = given(
            {
                "repository_url": repository_url,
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
            }
        )
        return typed(self.put(f"/stacks/{path_part(name)}/source", body), models.StackRun)

    def detach_stack(self, name: str) -> models.Done:
        """Disconnect a stack from its git repository.

        The apps keep running. The stack's pipeline is deleted together with its runs.
        """
        return typed(self.delete(f"/stacks/{path_part(name)}/source"), models.Done)

    def roll_back_stack(self, name: str, *, commit: str | None = None, deploy: int | None = None) -> models.StackRun:
        """Roll back a git stack to an earlier commit.

        The commit is redeployed with the current variables, and stays deployed until the next push.
        """
        body = given({"commit": commit, "deploy": deploy})
        return typed(self.post(f"/stacks/{path_part(name)}/rollback", body), models.StackRun)

# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack deploys."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncStackDeployMethods(SyncOperations):
    """The operations of stack deploys."""

    def stack_deploys(self, name: str, **query: Scalar) -> Page[models.StackDeploy]:
        """List the retained deploys of a stack, newest first."""
        return self.list_of(f"/stacks/{path_part(name)}/deploys", "deploys", models.StackDeploy, query)

    def stack_deploy(self, name: str, number: str) -> models.StackDeployDetail:
        """Get a deploy of a stack, with the progress of its services or its result."""
        return typed(self.get(f"/stacks/{path_part(name)}/deploys/{path_part(number)}"), models.StackDeployDetail)

    def cancel_stack_deploy(self, name: str, number: str) -> models.StackDeployDetail:
        """Cancel a deploy in progress, which rolls the stack back. A running migration finishes first."""
        return typed(
            self.post(f"/stacks/{path_part(name)}/deploys/{path_part(number)}/cancel"), models.StackDeployDetail
        )

    def redeploy_stack(
        self, name: str, number: str, *, timeout: float | None = None, keep_secrets: bool | None = None
    ) -> models.Stack:
        """Roll a stack back to a retained deploy.

        That deploy's version is applied as a new atomic deploy. The data in volumes is unchanged.
        """
        body = given({"timeout": timeout, "keep_secrets": keep_secrets})
        return typed(self.post(f"/stacks/{path_part(name)}/deploys/{path_part(number)}/redeploy", body), models.Stack)

# Made from _async by scripts/sync_client.py; change it there.
"""The operations of join tokens."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncJoinTokenMethods(SyncOperations):
    """The operations of join tokens."""

    def rotate_join_token(self) -> models.RotatedJoinToken:
        """Rotate the cluster's join token.

        Nodes can no longer join with the old token or with `cluster_secret`.
        """
        return typed(self.post("/cluster/token/rotate"), models.RotatedJoinToken)

    def join_tokens(self, **query: Scalar) -> Page[models.JoinToken]:
        """List the join tokens that expire or are for a few nodes."""
        return self.list_of("/cluster/join-tokens", "join_tokens", models.JoinToken, query)

    def create_join_token(
        self, *, expires_in: str | int | float | None = None, uses: int | None = None, description: str | None = None
    ) -> models.CreatedJoinToken:
        """Create a join token with an expiry or a maximum number of uses.

        The token is only returned in this response.
        """
        body = given({"expires_in": expires_in, "uses": uses, "description": description})
        return typed(self.post("/cluster/join-tokens", body), models.CreatedJoinToken)

    def delete_join_token(self, token_id: str) -> models.Done:
        """Revoke a join token.

        Nodes that have already joined with it remain in the cluster.
        """
        return typed(self.delete(f"/cluster/join-tokens/{path_part(token_id)}"), models.Done)

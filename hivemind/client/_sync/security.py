# Made from _async by scripts/sync_client.py; change it there.
"""The operations of security."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar
from hivemind.client.specs import Spec


class SyncSecurityMethods(SyncOperations):
    """The operations of security."""

    def scan_image(self, image: str, *, namespace: str | None = None) -> models.Scan:
        """Scan an image for vulnerabilities.

        The first scan of an image takes a few seconds, or minutes if the image is large.
        """
        body = given({"image": image, "namespace": namespace})
        return typed(self.post("/security/scan", body), models.Scan)

    def security_policies(self, **query: Scalar) -> Page[models.SecurityPolicy]:
        """List the security policies."""
        return self.list_of("/security/policies", "policies", models.SecurityPolicy, query)

    def create_security_policy(self, security_policy: Spec) -> models.Done:
        """Create a security policy."""
        return typed(self.post("/security/policies", security_policy), models.Done)

    def security_policy(self, policy_id: str) -> models.SecurityPolicy:
        """Get a security policy."""
        return typed(self.get(f"/security/policies/{path_part(policy_id)}"), models.SecurityPolicy)

    def update_security_policy(self, policy_id: str, security_policy: Spec) -> models.Done:
        """Replace a security policy."""
        return typed(self.put(f"/security/policies/{path_part(policy_id)}", security_policy), models.Done)

    def delete_security_policy(self, policy_id: str) -> models.Done:
        """Delete a security policy."""
        return typed(self.delete(f"/security/policies/{path_part(policy_id)}"), models.Done)

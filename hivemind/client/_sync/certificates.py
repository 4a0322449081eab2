# Made from _async by scripts/sync_client.py; change it there.
"""The operations of certificates."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncCertificateMethods(SyncOperations):
    """The operations of certificates."""

    def certificates(self, **query: Scalar) -> Page[models.Certificate]:
        """List the certificates of domains."""
        return self.list_of("/certificates", "certificates", models.Certificate, query)

    def create_certificate(
        self, certificate: str, name: str, *, key: str | None = None, namespace: str | None = None
    ) -> models.Done:
        """Upload a certificate. Its private key is encrypted before it is stored."""
        body = given({"certificate": certificate, "name": name, "key": key, "namespace": namespace})
        return typed(self.post("/certificates", body), models.Done)

    def certificate(self, name: str) -> models.CertificateDetail:
        """Get a certificate, without its private key."""
        return typed(self.get(f"/certificates/{path_part(name)}"), models.CertificateDetail)

    def update_certificate(self, name: str, certificate: str, *, key: str | None = None) -> models.Done:
        """Replace an uploaded certificate, for example before it expires. Its routes serve the new one immediately."""
        body = given({"certificate": certificate, "key": key})
        return typed(self.put(f"/certificates/{path_part(name)}", body), models.Done)

    def delete_certificate(self, name: str) -> models.Done:
        """Delete a certificate that no route refers to."""
        return typed(self.delete(f"/certificates/{path_part(name)}"), models.Done)

    def renew_certificate(self, name: str) -> models.Done:
        """Renew a certificate now, even if the last attempt failed."""
        return typed(self.post(f"/certificates/{path_part(name)}/renew"), models.Done)

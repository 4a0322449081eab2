"""Detects certificates that were issued by a different ACME server than the one now configured."""

from urllib.parse import urlsplit

from cryptography import x509
from cryptography.x509.oid import NameOID

from consensus.log.feature_levels import CERTIFICATE_DIRECTORIES
from consensus.model.certificate import Certificate
from consensus.model.domain_settings import LETS_ENCRYPT
from consensus.store.state import State


def is_from_another_acme_server(state: State, row: Certificate, directory: str) -> bool:
    """Return whether an ACME server other than `directory` issued the certificate of `row`.

    Certificates stored by earlier Hivemind versions do not record their ACME server. For such a certificate, the result
    is True only if the cluster has an account at another server, and the certificate's issuer or age suggests that it
    came from there. A false positive costs one renewal.
    """
    if row.source != "acme" or row.issued is None or state.feature_level < CERTIFICATE_DIRECTORIES:
        return False
    if row.directory:
        return row.directory != directory
    if all(known == directory for known in state.acme_accounts):
        return False
    if directory == LETS_ENCRYPT:
        # The default directory has no timestamp, so check the issuer. The staging server calls itself "(STAGING) Let's
        # Encrypt".
        issuer = x509.load_pem_x509_certificate(row.issued.chain.encode()).issuer
        return [part.value for part in issuer.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)] != ["Let's Encrypt"]
    setting = state.settings.get("domains.acme_directory")
    return setting is not None and setting.set_at_s > row.updated_at_s


def is_staging_acme_server(directory: str) -> bool:
    """Return whether `directory` is a public CA's staging server, whose certificates no browser trusts."""
    host = urlsplit(directory).hostname or ""
    return host.endswith(".test-api.pki.goog") or (host.endswith(".letsencrypt.org") and "staging" in host)

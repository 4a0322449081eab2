"""Holds the node's current identity and TLS contexts, which can be replaced while connections are open."""

from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from consensus.clock import now_s
from hivemind.peer.ca import load_certificate
from hivemind.peer.certificate_names import CertificateName, certificate_name
from hivemind.peer.hello_handshake import LocalHandshakeInfo
from hivemind.peer.identity import Identity
from runtime.peers.errors import CertificateInvalid, PeerUntrusted


class CurrentTlsIdentity:
    """The identity and TLS contexts that new peer connections use."""

    def __init__(self, identity: Identity) -> None:
        self._load_identity(identity)

    def use(self, identity: Identity) -> None:
        """Switch to a new certificate or CA set for this node. Raises `PeerUntrusted` for another node's identity."""
        if (identity.node_id, identity.cluster_id) != (self.identity.node_id, self.identity.cluster_id):
            raise PeerUntrusted(identity.node_id, "this identity belongs to another node or cluster")
        self._load_identity(identity)

    def check_peer_certificate(self, der: bytes) -> CertificateName:
        """Check the validity period of a peer's certificate, and return the names in it.

        TLS has already verified the signature. The dates are checked here, against cluster time, because TLS would use
        the system clock. While that clock is wrong, the node could not even report the problem to the others.

        Raises:
            CertificateInvalid: the certificate is unreadable, or it or its CA has expired or is not valid yet.
        """
        try:
            leaf = x509.load_der_x509_certificate(der)
        except ValueError as error:
            raise CertificateInvalid("the certificate cannot be read") from error
        name, time_s = certificate_name(leaf), now_s()
        if time_s > leaf.not_valid_after_utc.timestamp():
            raise CertificateInvalid(f"the certificate of {name.node_id} has expired: it must join again with a token")
        if not _is_within_validity(leaf, time_s):
            raise CertificateInvalid(f"the certificate of {name.node_id} is not yet valid: check the clocks")
        if any(not _is_within_validity(ca, time_s) and _has_issued(ca, leaf) for ca in self._cas):
            raise CertificateInvalid(f"the CA of {name.node_id} has expired or is not yet valid: check the clocks")
        return name

    def _load_identity(self, identity: Identity) -> None:
        identity.check_consistency()
        self.server_context = identity.server_context()
        self.client_context = identity.client_context()
        self.us = LocalHandshakeInfo(node_id=identity.node_id, cluster_id=identity.cluster_id)
        self.identity = identity
        self._cas = [load_certificate(pem) for pem in identity.ca_pems]


def _is_within_validity(certificate: x509.Certificate, time_s: float) -> bool:
    return certificate.not_valid_before_utc.timestamp() <= time_s <= certificate.not_valid_after_utc.timestamp()


def _has_issued(ca: x509.Certificate, leaf: x509.Certificate) -> bool:
    with suppress(InvalidSignature, ValueError, TypeError):
        leaf.verify_directly_issued_by(ca)
        return True
    return False

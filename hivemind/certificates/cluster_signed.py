"""Issues server certificates with the cluster's own CA.

These certificates cannot be used to impersonate a node: the peer channel requires a certificate with a URI that names
the node and the cluster. Clients that pin the CA accept only certificates for `API_NAME`, which is not a valid domain
for an app.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hivemind.peer.ca import ClusterCA

LIFETIME = timedelta(days=90)
CLOCK_SKEW = timedelta(minutes=5)


def issue_server_certificate(
    ca: ClusterCA,
    key: ec.EllipticCurvePublicKey,
    names: Sequence[str],
    now: datetime,
    *,
    clock_skew: timedelta = CLOCK_SKEW,
) -> x509.Certificate:
    """Issue a server certificate for `names`, which may be domains and IP addresses."""
    issuer = x509.load_pem_x509_certificate(ca.certificate_pem.encode())
    signer = serialization.load_pem_private_key(ca.key_pem.encode(), password=None)
    if not isinstance(signer, ec.EllipticCurvePrivateKey):
        raise TypeError("the cluster CA's key is not an EC key")
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0][:64])]))
        .issuer_name(issuer.subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - clock_skew)
        .not_valid_after(now + LIFETIME)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([to_x509_subject_alt_name(name) for name in names]), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
        .sign(signer, hashes.SHA256())
    )


def to_x509_subject_alt_name(name: str) -> x509.GeneralName:
    """Convert a domain or an IP address to an X.509 subject alternative name."""
    try:
        return x509.IPAddress(ip_address(name))
    except ValueError:
        return x509.DNSName(name)

"""Certificates for tests, made by CAs of their own."""

from datetime import UTC, datetime, timedelta
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import AuthorityInformationAccessOID, NameOID


class KeyedCertificate:
    """A certificate with its key. `signed` makes one below it."""

    def __init__(
        self, name: str, above: KeyedCertificate | None, *domains: str, now_s: float, days: int, aia: str, key: Any
    ):
        self.key = key or ec.generate_private_key(ec.SECP256R1())
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        begin = datetime.fromtimestamp(now_s, UTC) - timedelta(days=30)
        builder = (
            x509.CertificateBuilder()
            .subject_name(self.name)
            .issuer_name(self.name if above is None else above.name)
            .public_key(self.key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(begin)
            .not_valid_after(begin + timedelta(days=30 + days))
            .add_extension(x509.BasicConstraints(ca=not domains, path_length=None), critical=True)
        )
        if domains:
            names = x509.SubjectAlternativeName([x509.DNSName(domain) for domain in domains])
            builder = builder.add_extension(names, critical=False)
        if aia:
            place = x509.UniformResourceIdentifier(aia)
            access = x509.AccessDescription(AuthorityInformationAccessOID.CA_ISSUERS, place)
            builder = builder.add_extension(x509.AuthorityInformationAccess([access]), critical=False)
        self.certificate = builder.sign(self.key if above is None else above.key, hashes.SHA256())

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(serialization.Encoding.PEM).decode()

    def key_pem(self, passphrase: bytes | None = None) -> str:
        encryption: Any = (
            serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
        )
        return self.key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption
        ).decode()


def make_certificate(
    name: str,
    above: KeyedCertificate | None = None,
    *domains: str,
    now_s: float,
    days: int = 60,
    aia: str = "",
    key: Any = None,
) -> KeyedCertificate:
    """`name` is the subject. Without `domains`, it is a CA."""
    return KeyedCertificate(name, above, *domains, now_s=now_s, days=days, aia=aia, key=key)

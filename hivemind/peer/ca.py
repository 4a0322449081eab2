"""The cluster's certificate authority, and the keys and certificate requests of its nodes.

Keys are EC P-256, which every TLS 1.3 stack supports. A signature takes about 0.1 ms.
"""

import base64
import hashlib
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from hivemind.peer.certificate_names import CertificateName, is_node_id, node_uri
from runtime.peers.errors import CertificateInvalid

CERTIFICATE_LIFETIME_S = 90 * 86_400
CA_LIFETIME_S = 20 * 365 * 86_400
CLOCK_SKEW_S = 3_600
"""How far a new certificate's validity is backdated, so that a node with a slow clock accepts it."""
KNOWN_PAST_S = datetime(2024, 1, 1, tzinfo=UTC).timestamp()

_SIGNATURE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)
_CERT_SIGN = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


class ClusterCA:
    """A CA certificate with its private key. Signs the certificates of one cluster's nodes."""

    def __init__(self, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        self._certificate = certificate
        self._key = key

    @classmethod
    def generate(cls, cluster_id: str, *, now_s: float, any_clock: bool = False) -> ClusterCA:
        """Create a new CA for the cluster. `now_s` is in Unix seconds.

        With `any_clock`, the validity period also covers a fixed date in the past, so that the CA is valid even if
        `now_s` is wrong. A CA whose validity starts too late would lock out all nodes.
        """
        start_s, end_s = sorted((now_s, KNOWN_PAST_S)) if any_clock else (now_s, now_s)
        if not 0 < len(cluster_id) <= 64:
            raise CertificateInvalid("a cluster id has 1 to 64 characters (X.509's limit for O)")
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name(
            [
                x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_id),
                x509.NameAttribute(NameOID.COMMON_NAME, "hivemind cluster ca"),
            ]
        )
        certificate = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(_to_utc_datetime(start_s - CLOCK_SKEW_S))
            .not_valid_after(_to_utc_datetime(end_s + CA_LIFETIME_S))
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_CERT_SIGN, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .sign(key, hashes.SHA256())
        )
        return cls(certificate, key)

    @classmethod
    def load(cls, certificate_pem: str, key_pem: str) -> ClusterCA:
        """Load a CA from PEM. Raises `CertificateInvalid` if the key does not match the certificate."""
        certificate = load_certificate(certificate_pem)
        key = load_private_key(key_pem)
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
            raise CertificateInvalid("the CA's key does not belong to its certificate")
        return cls(certificate, key)

    @classmethod
    def load_with_encrypted_key(cls, certificate_pem: str, sealed_key: bytes, *member_keys: bytes) -> ClusterCA:
        """Load a CA whose key was encrypted by :meth:`encrypt_private_key`.

        Raises `CertificateInvalid` if none of the cluster's shared keys decrypts it.
        """
        for member_key in member_keys:
            try:
                key_pem = SecretBox(member_key).decrypt(sealed_key)
            except CryptoError, ValueError:
                continue
            return cls.load(certificate_pem, key_pem.decode())
        raise CertificateInvalid("the CA key cannot be opened with this member key")

    @property
    def certificate_pem(self) -> str:
        return self._certificate.public_bytes(serialization.Encoding.PEM).decode()

    @property
    def key_pem(self) -> str:
        return encode_private_key_pem(self._key)

    @property
    def fingerprint(self) -> str:
        return fingerprint(self._certificate)

    @property
    def cluster_id(self) -> str:
        return str(self._certificate.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)[0].value)

    def encrypt_private_key(self, member_key: bytes) -> bytes:
        """Encrypt the CA key for storage in the replicated state.

        This uses NaCl SecretBox with the 32-byte key that all members share.
        """
        return bytes(SecretBox(member_key).encrypt(self.key_pem.encode()))

    def cross_sign(self, successor: ClusterCA) -> str:
        """Cross-sign the next CA, so that clients that trust this CA accept its certificates. Return the PEM.

        Both CAs have the same name, so the certificate is self-issued and does not count against this CA's path length.
        """
        own = successor._certificate
        certificate = (
            x509.CertificateBuilder()
            .subject_name(own.subject)
            .issuer_name(self._certificate.subject)
            .public_key(own.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(own.not_valid_before_utc)
            .not_valid_after(own.not_valid_after_utc)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_CERT_SIGN, critical=True)
            .add_extension(own.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value, critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM).decode()

    def sign_node_csr(
        self,
        csr_pem: str,
        node_id: str,
        *,
        now_s: float,
        lifetime_s: float = CERTIFICATE_LIFETIME_S,
        any_clock: bool = False,
    ) -> str:
        """Sign a node's certificate request, and return the certificate as PEM.

        Only the public key is taken from the request. The names are `node_id` and this CA's cluster. With `any_clock`,
        the validity starts no later than a fixed date in the past, so that a wrong clock cannot make it start too late.

        Raises:
            CertificateInvalid: the node id or the request is invalid.
        """
        if not is_node_id(node_id):
            raise CertificateInvalid(f"not a node id: {node_id!r}")
        public_key = _read_csr_public_key(csr_pem)
        name = CertificateName(cluster_id=self.cluster_id, node_id=node_id)
        certificate = (
            x509.CertificateBuilder()
            .subject_name(_make_subject(name))
            .issuer_name(self._certificate.subject)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(_to_utc_datetime((min(now_s, KNOWN_PAST_S) if any_clock else now_s) - CLOCK_SKEW_S))
            .not_valid_after(_to_utc_datetime(now_s + lifetime_s))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_SIGNATURE, critical=True)
            .add_extension(
                x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
                critical=False,
            )
            .add_extension(
                x509.SubjectAlternativeName([x509.UniformResourceIdentifier(node_uri(name))]), critical=False
            )
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM).decode()


def generate_private_key_pem() -> str:
    """Generate a private key for a node, and return it as PEM."""
    return encode_private_key_pem(ec.generate_private_key(ec.SECP256R1()))


def make_csr(key_pem: str, node_id: str) -> str:
    """Return a certificate signing request for the key, as PEM."""
    key = load_private_key(key_pem)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node_id)])
    algorithm = None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    request = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, algorithm)
    return request.public_bytes(serialization.Encoding.PEM).decode()


def fingerprint(certificate: x509.Certificate) -> str:
    """Return the SHA-256 of the certificate's DER encoding, as 52 characters of unpadded lowercase base32."""
    digest = hashlib.sha256(certificate.public_bytes(serialization.Encoding.DER)).digest()
    return base64.b32encode(digest).decode().rstrip("=").lower()


def load_certificate(pem: str) -> x509.Certificate:
    """Read one PEM certificate. Raises CertificateInvalid."""
    try:
        return x509.load_pem_x509_certificate(pem.encode())
    except ValueError as error:
        raise CertificateInvalid("not a PEM certificate") from error


def load_private_key(pem: str) -> ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey:
    """Read a private key. Raises CertificateInvalid unless it is an EC or Ed25519 key."""
    try:
        key = serialization.load_pem_private_key(pem.encode(), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateInvalid("not a PEM private key") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey):
        raise CertificateInvalid("the key is neither EC nor Ed25519")
    return key


def encode_private_key_pem(key: ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey) -> str:
    """Return the private key as unencrypted PKCS #8 PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    ).decode()


def check_issued_by(leaf: x509.Certificate, ca: x509.Certificate, *, now_s: float) -> None:
    """Check that ``ca`` signed the leaf, and that both are valid at `now_s`. Raises `CertificateInvalid`."""
    try:
        leaf.verify_directly_issued_by(ca)
    except (InvalidSignature, ValueError, TypeError) as error:
        raise CertificateInvalid("the certificate was not issued by this cluster's CA") from error
    now = _to_utc_datetime(now_s)
    for label, certificate in (("certificate", leaf), ("CA certificate", ca)):
        if now > certificate.not_valid_after_utc:
            raise CertificateInvalid(
                f"the {label} expired on {certificate.not_valid_after_utc:%Y-%m-%d}, and this machine's clock says"
                f" {now:%Y-%m-%d}: check the clocks"
            )
        if now < certificate.not_valid_before_utc:
            raise CertificateInvalid(
                f"the {label} is valid only from {certificate.not_valid_before_utc:%Y-%m-%d}: check the clocks"
            )


def _read_csr_public_key(csr_pem: str) -> ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey:
    try:
        request = x509.load_pem_x509_csr(csr_pem.encode())
        if not request.is_signature_valid:
            raise CertificateInvalid("the certificate request's signature is wrong")
        key = request.public_key()
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateInvalid("not a PEM certificate request") from error
    if not isinstance(key, ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey):
        raise CertificateInvalid("the requested key is neither EC nor Ed25519")
    return key


def _make_subject(name: CertificateName) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, name.cluster_id),
            x509.NameAttribute(NameOID.COMMON_NAME, name.node_id),
        ]
    )


def _to_utc_datetime(seconds: float) -> datetime:
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=int(seconds))

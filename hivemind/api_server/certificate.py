"""Issues and checks the TLS certificate of this node's API, which the cluster's CA signs."""

import base64
import hashlib
import ipaddress
import re
import socket
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

from consensus import atomic_files, clock
from hivemind.certificates.cluster_signed import LIFETIME, issue_server_certificate
from hivemind.client.pinning import API_NAME
from hivemind.peer.ca import CLOCK_SKEW_S, ClusterCA

RENEW_BEFORE = LIFETIME / 3
_HOST_NAME = re.compile(r"[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")


class CertificateFiles(Struct, frozen=True):
    """The paths of two PEM files: the certificate with its chain, and its private key."""

    certificate: Path
    key: Path


def list_subject_alt_names(node_id: str, addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the subject alternative names for this node's certificate.

    These are its node ID, its hostname, localhost, its IP addresses and `API_NAME`.
    """
    parsed = (ipaddress.ip_address(address.partition("%")[0]) for address in addresses)
    known = [str(address) for address in parsed if not address.is_unspecified]
    # The kernel accepts hostnames that are not valid in a certificate.
    hosts = [name for name in (socket.gethostname(),) if _HOST_NAME.fullmatch(name)]
    return tuple(dict.fromkeys([node_id, *hosts, "localhost", *known, "127.0.0.1", "::1", API_NAME]))


def is_certificate_current(
    files: CertificateFiles, chain_pem: str | None, names: Iterable[str], *, now: datetime
) -> bool:
    """Return whether the files hold a matching key and a certificate for `names` that is not due for renewal.

    `chain_pem` is the chain that must follow the certificate, or None to accept any chain.
    """
    try:
        certificate, *issuers = x509.load_pem_x509_certificates(files.certificate.read_bytes())
        extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except OSError, ValueError, x509.ExtensionNotFound:
        return False
    covered = {*extension.get_values_for_type(x509.DNSName), *map(str, extension.get_values_for_type(x509.IPAddress))}
    key = _read_private_key(files.key)
    return (
        key is not None
        and key.public_key() == certificate.public_key()
        and (chain_pem is None or issuers == x509.load_pem_x509_certificates(chain_pem.encode()))
        and covered >= set(names)
        and certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc - RENEW_BEFORE
    )


def write(
    files: CertificateFiles, ca: ClusterCA, names: tuple[str, ...], *, now: datetime, chain_pem: str = ""
) -> None:
    """Issue a certificate for `names` and write it atomically.

    An existing key is reused, because the commands that install Hivemind on new machines pin its public key.
    `chain_pem` is appended to the certificate, and defaults to the CA's certificate.
    """
    key = _read_private_key(files.key)
    if key is None:
        key = ec.generate_private_key(ec.SECP256R1())
        key_pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        files.key.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        atomic_files.write(files.key, key_pem)
    certificate = issue_server_certificate(ca, key.public_key(), names, now, clock_skew=timedelta(seconds=CLOCK_SKEW_S))
    chain = (chain_pem or ca.certificate_pem).encode()
    atomic_files.write(files.certificate, certificate.public_bytes(serialization.Encoding.PEM) + chain)


def public_key_pin(certificate_file: Path) -> str:
    """Return the hash of the public key in the file's first certificate, in curl's ``--pinnedpubkey`` format.

    Raises OSError or ValueError.
    """
    key = x509.load_pem_x509_certificate(certificate_file.read_bytes()).public_key()
    der = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return f"sha256//{base64.b64encode(hashlib.sha256(der).digest()).decode()}"


def _read_private_key(path: Path) -> ec.EllipticCurvePrivateKey | None:
    """Read the private key, or return None if the file is missing or corrupt."""
    try:
        key = serialization.load_pem_private_key(path.read_bytes(), password=None)
    except OSError, ValueError, TypeError:
        return None
    return key if isinstance(key, ec.EllipticCurvePrivateKey) else None


def get_certificate_time() -> datetime:
    """Return the current time for issuing and checking certificates.

    Normally this is cluster time. If the machine's clock is slightly behind, its time is used instead, so that a new
    certificate is valid by both clocks.
    """
    behind_s = -clock.CLOCK.error_s
    return datetime.fromtimestamp(clock.now_s() - (behind_s if 0 < behind_s < RENEW_BEFORE.total_seconds() else 0), UTC)

"""Parses and validates PEM certificates and private keys.

The blocks may be in any order, and the file may contain other text too.
"""

import re
import ssl
from collections.abc import Sequence
from functools import cache

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import AuthorityInformationAccessOID, NameOID
from msgspec import Struct

_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----.*?-----END \1-----", re.DOTALL)
PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
_KEY_BITS = 2048
_UNREADABLE = (
    ValueError,
    UnsupportedAlgorithm,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
"""The errors that `cryptography` raises when it lazily parses a malformed field of a certificate."""
_Attributes = frozenset[tuple[str, str | bytes]]
_LONG_NAMES = {
    NameOID.COMMON_NAME: "commonName",
    NameOID.COUNTRY_NAME: "countryName",
    NameOID.LOCALITY_NAME: "localityName",
    NameOID.STATE_OR_PROVINCE_NAME: "stateOrProvinceName",
    NameOID.ORGANIZATION_NAME: "organizationName",
    NameOID.ORGANIZATIONAL_UNIT_NAME: "organizationalUnitName",
    NameOID.ORGANIZATION_IDENTIFIER: "organizationIdentifier",
    NameOID.SERIAL_NUMBER: "serialNumber",
    NameOID.EMAIL_ADDRESS: "emailAddress",
}
"""The names that the standard library's `ssl` module uses for these X.509 name attributes."""
_CA_ISSUERS = AuthorityInformationAccessOID.CA_ISSUERS


class Unusable(ValueError):
    """A certificate or key that a server cannot use. The message says why, and never contains key material."""

    def __init__(self, field: str, reason: str) -> None:
        super().__init__(f"{field}: {reason}")


class ParsedCertificate(Struct, frozen=True, kw_only=True):
    """A validated certificate with its private key.

    Attributes:
        chain: the chain in PEM, with the server's certificate first, and without the root.
        key: the private key as unencrypted PKCS #8 PEM.
        domains, issuer, remark: the names that the certificate covers, its issuer's common name, and why clients may
            not trust it ("" if there is no such reason).
    """

    chain: str
    key: str
    domains: tuple[str, ...]
    not_before_s: float
    not_after_s: float
    issuer: str
    remark: str


def parse_chain_and_key(chain: str, key: str, now_s: float, *, by_user: bool = True) -> ParsedCertificate:
    """Parse and validate a certificate chain and its private key.

    The chain's certificates may be in any order, and the key may be in the same text.

    Args:
        by_user: whether a user assembled the chain. If so, also check for a missing intermediate certificate.

    Raises:
        Unusable: the key does not match, or the certificate has expired or cannot be parsed.
    """
    try:
        return _parse_and_validate(chain, key, now_s, by_user=by_user)
    except Unusable:
        raise
    except _UNREADABLE as error:
        raise Unusable("certificate", f"a part of it cannot be read: {error}") from error


def _parse_and_validate(chain: str, key: str, now_s: float, *, by_user: bool) -> ParsedCertificate:
    certificates = parse_certificates(chain)
    private_key = _parse_private_key(key or chain, "key" if key else "certificate")
    public_key = private_key.public_key()
    leaf = next((one for one in certificates if one.public_key() == public_key), None)
    if leaf is None:
        raise Unusable("key", f"it does not match the certificate of {_get_display_name(certificates[0])}")
    domains = _list_subject_alt_names(leaf)
    if not domains:
        name = get_common_name(leaf.subject)
        raise Unusable("certificate", f"expected a subject alternative name: browsers ignore the common name {name!r}")
    if leaf.not_valid_after_utc.timestamp() <= now_s:
        raise Unusable("certificate", f"it expired on {leaf.not_valid_after_utc:%Y-%m-%d}")
    ordered = _order_chain(leaf, certificates)
    if by_user:
        _require_intermediate_certificate(ordered, certificates)
    return ParsedCertificate(
        chain="".join(one.public_bytes(serialization.Encoding.PEM).decode() for one in ordered),
        key=private_key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ).decode(),
        domains=domains,
        not_before_s=leaf.not_valid_before_utc.timestamp(),
        not_after_s=leaf.not_valid_after_utc.timestamp(),
        issuer=get_common_name(leaf.issuer),
        remark=_describe_trust_problem(ordered),
    )


def parse_certificates(text: str) -> list[x509.Certificate]:
    """Parse all certificates in PEM `text`. Raises Unusable if there are none, or if one is corrupt."""
    blocks = [block[0] for block in _BLOCK.finditer(text) if block[1] in ("CERTIFICATE", "TRUSTED CERTIFICATE")]
    if not blocks:
        raise Unusable("certificate", "expected PEM, which begins with -----BEGIN CERTIFICATE-----")
    try:
        return [x509.load_pem_x509_certificate(block.encode()) for block in blocks]
    except (ValueError, x509.InvalidVersion) as error:
        raise Unusable("certificate", f"a certificate in it is damaged: {error}") from error


def _parse_private_key(text: str, field: str) -> PrivateKey:
    block = next((block for block in _BLOCK.finditer(text) if block[1].endswith("PRIVATE KEY")), None)
    if block is None:
        raise Unusable("key", "expected PEM, which begins with -----BEGIN PRIVATE KEY-----")
    if block[1] == "ENCRYPTED PRIVATE KEY" or "Proc-Type: 4,ENCRYPTED" in block[0]:
        raise Unusable(field, "the private key has a passphrase: remove it with `openssl pkey -in KEY -out NEW`")
    try:
        key = serialization.load_pem_private_key(block[0].encode(), password=None)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise Unusable(field, "the private key is damaged") from None
    if not isinstance(key, PrivateKey):
        raise Unusable(field, "expected an RSA or EC key, which all browsers support")
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size < _KEY_BITS:
        raise Unusable(field, f"expected an RSA key of {_KEY_BITS} bits at least, got {key.key_size}")
    return key


def _list_subject_alt_names(leaf: x509.Certificate) -> tuple[str, ...]:
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    addresses = map(str, names.get_values_for_type(x509.IPAddress))
    return tuple(dict.fromkeys([*(name.lower() for name in names.get_values_for_type(x509.DNSName)), *addresses]))


def _order_chain(leaf: x509.Certificate, certificates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Return the chain in order from `leaf` upwards. The root is omitted, because clients already have it."""
    chain = [leaf]
    while True:
        issuers = [one for one in certificates if one.subject == chain[-1].issuer]
        above = next((one for one in issuers if _has_signed(one, chain[-1])), None)
        if above is None and issuers:
            reason = (
                f"certificate {get_common_name(chain[-1].issuer)!r} in it has not signed certificate"
                f" {_get_display_name(chain[-1])}"
            )
            raise Unusable("certificate", f"{reason}: it is another one of the same name, or damaged")
        if above is None or above in chain or _is_root_certificate(above, certificates):
            return chain
        chain.append(above)


def _is_root_certificate(certificate: x509.Certificate, certificates: Sequence[x509.Certificate]) -> bool:
    """Return whether the certificate is a root, meaning self-issued and not signed by another key in the chain.

    A CA whose key was rotated also has a self-issued certificate, but its previous key signed that one.
    """
    others = (one for one in certificates if one.public_key() != certificate.public_key())
    return certificate.issuer == certificate.subject and not any(_has_signed(one, certificate) for one in others)


def _has_signed(above: x509.Certificate, below: x509.Certificate) -> bool:
    try:
        below.verify_directly_issued_by(above)
    except InvalidSignature, ValueError, TypeError:
        return False
    return True


def _require_intermediate_certificate(
    chain: Sequence[x509.Certificate], certificates: Sequence[x509.Certificate]
) -> None:
    """Raise Unusable if the chain has only the server's certificate, but its issuer publishes an intermediate.

    A private CA may sign directly with its root. That is accepted if the root is included, or if the certificate has no
    URL for its issuer's certificate.
    """
    leaf, *above = chain
    if (
        above
        or not _load_trusted_root_names()
        or _is_trusted_root_name(leaf.issuer)
        or leaf.issuer in [one.subject for one in certificates]
    ):
        return
    try:
        access = leaf.extensions.get_extension_for_class(x509.AuthorityInformationAccess).value
    except x509.ExtensionNotFound:
        return
    place = next((one.access_location.value for one in access if one.access_method == _CA_ISSUERS), None)
    if place is not None:
        issuer = get_common_name(leaf.issuer)
        raise Unusable("certificate", f"the intermediate certificate {issuer!r} is missing: add it, from {place}")


def _describe_trust_problem(chain: Sequence[x509.Certificate]) -> str:
    issuer = chain[-1].issuer
    if issuer == chain[-1].subject:
        return "it is self-signed: clients trust it only if they have it"
    if _is_trusted_root_name(issuer):
        return ""
    return f"{get_common_name(issuer)!r}, which issued it, is not a public root CA: clients need that certificate"


@cache
def _load_trusted_root_names() -> frozenset[_Attributes]:
    """Return the subject names of the CAs that this machine trusts.

    They are read with `ssl`, because some of these certificates predate rules that `cryptography` enforces.
    """
    authorities = ssl.create_default_context().get_ca_certs()
    return frozenset(
        frozenset(pair for part in authority["subject"] for pair in part)  # type: ignore[misc]
        for authority in authorities
    )


def _is_trusted_root_name(name: x509.Name) -> bool:
    return frozenset((_LONG_NAMES.get(part.oid, ""), part.value) for part in name) in _load_trusted_root_names()


def _get_display_name(certificate: x509.Certificate) -> str:
    domains = _list_subject_alt_names(certificate)
    return domains[0] if domains else get_common_name(certificate.subject)


def get_common_name(name: x509.Name) -> str:
    """Return the common name, or the whole distinguished name if there is no common name."""
    common = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(common[0].value) if common else name.rfc4514_string()

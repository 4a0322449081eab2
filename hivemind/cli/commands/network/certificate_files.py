"""Converts certificate and key files to unencrypted PEM before they are uploaded.

It reads DER, PKCS #12 (``.pfx``), and keys with a passphrase. The conversion is done locally, so that a passphrase
never leaves this machine.
"""

import re
from pathlib import Path

import click
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.hazmat.primitives.serialization.pkcs12 import PKCS12KeyAndCertificates

from api.formats.text_files import decode_file
from hivemind.cli.inputs.secret_and_config_input import read_file

_ENCRYPTED = re.compile(
    r"-----BEGIN (?:ENCRYPTED PRIVATE KEY-----|[A-Z ]*PRIVATE KEY-----\s+Proc-Type: 4,ENCRYPTED).*?PRIVATE KEY-----",
    re.DOTALL,
)
_PEM, _PKCS8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
_NO_ENCRYPTION = serialization.NoEncryption()


def read_as_unencrypted_pem(file: Path) -> str:
    """Return the certificates and keys in `file` as unencrypted PEM, prompting for a passphrase if needed.

    Raises:
        click.UsageError: the file has none of the known formats, or the passphrase is wrong.
    """
    data = read_file(file)
    try:
        text = decode_file(data)
    except ValueError:
        text = ""
    if "-----BEGIN " in text:
        return _ENCRYPTED.sub(lambda block: _decrypt_private_key(block[0], file), text)
    if text:
        raise click.UsageError(f"{file}: expected a certificate or a key in PEM, which begins with -----BEGIN")
    return _convert_der_to_pem(data) or _convert_pkcs12_to_pem(data, file)


def describe_certificate(chain: str) -> dict[str, str]:
    """Return the subject, start date and fingerprint of the first certificate in the PEM `chain`."""
    first = x509.load_pem_x509_certificate(chain.encode())
    return {
        "subject": first.subject.rfc4514_string(),
        "valid_from": f"{first.not_valid_before_utc:%Y-%m-%dT%H:%M:%SZ}",
        "fingerprint": first.fingerprint(hashes.SHA256()).hex(":"),
    }


def _decrypt_private_key(block: str, file: Path) -> str:
    try:
        key = serialization.load_pem_private_key(block.encode(), _ask_passphrase(file).encode())
    except ValueError as error:
        raise click.UsageError(f"{file}: the passphrase is wrong, or the key is damaged") from error
    return key.private_bytes(_PEM, _PKCS8, _NO_ENCRYPTION).decode()


def _convert_der_to_pem(data: bytes) -> str:
    """Convert a DER certificate or key to PEM. Return "" if the data is neither."""
    try:
        return x509.load_der_x509_certificate(data).public_bytes(_PEM).decode()
    except ValueError:
        pass
    try:
        return serialization.load_der_private_key(data, None).private_bytes(_PEM, _PKCS8, _NO_ENCRYPTION).decode()
    except ValueError, TypeError:
        return ""


def _convert_pkcs12_to_pem(data: bytes, file: Path) -> str:
    found = _open_pkcs12(data, None) or _open_pkcs12(data, b"") or _open_pkcs12(data, _ask_passphrase(file).encode())
    if found is None:
        raise click.UsageError(f"{file}: the passphrase is wrong, or this is neither PEM, DER nor PKCS #12")
    certificates = [found.cert, *found.additional_certs]
    parts = [one.certificate.public_bytes(_PEM) for one in certificates if one is not None]
    if found.key is not None:
        parts.append(found.key.private_bytes(_PEM, _PKCS8, _NO_ENCRYPTION))
    return b"".join(parts).decode()


def _open_pkcs12(data: bytes, passphrase: bytes | None) -> PKCS12KeyAndCertificates | None:
    try:
        return pkcs12.load_pkcs12(data, passphrase)
    except ValueError:
        return None


def _ask_passphrase(file: Path) -> str:
    return str(click.prompt(f"Passphrase of {file}", hide_input=True, err=True))

"""Tests reading certificate and key files in the formats of other systems."""

import codecs
from pathlib import Path

import click
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs12

from hivemind.certificates import pem
from hivemind.cli.commands.network import certificate_files
from tests.hivemind.certificates.making import make_certificate

NOW_S = 1_750_000_000.0
CA = make_certificate("ca", now_s=NOW_S)
LEAF = make_certificate("leaf", CA, "shop.example.com", now_s=NOW_S)
_DER, _PKCS8 = serialization.Encoding.DER, serialization.PrivateFormat.PKCS8


def _pkcs12(passphrase: bytes | None) -> bytes:
    encryption = serialization.BestAvailableEncryption(passphrase) if passphrase else serialization.NoEncryption()
    return pkcs12.serialize_key_and_certificates(b"shop", LEAF.key, LEAF.certificate, [CA.certificate], encryption)


KEY_DER = LEAF.key.private_bytes(_DER, _PKCS8, serialization.NoEncryption())
WINDOWS = (LEAF.pem + LEAF.key_pem()).replace("\n", "\r\n")
FILES = {
    "pem": (LEAF.pem.encode(), LEAF.key_pem().encode()),
    "utf-16": (codecs.BOM_UTF16_LE + WINDOWS.encode("utf-16-le"), b""),
    "der": (LEAF.certificate.public_bytes(_DER), KEY_DER),
    "pkcs12": (_pkcs12(None), b""),
    "pkcs12 with a passphrase": (_pkcs12(b"secret"), b""),
    "key with a passphrase": (LEAF.pem.encode(), LEAF.key_pem(b"secret").encode()),
}


@pytest.fixture(autouse=True)
def passphrase(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """What the user types."""
    typed = ["secret"]
    monkeypatch.setattr(click, "prompt", lambda *_, **__: typed[0])
    return typed


@pytest.mark.parametrize("name", FILES)
def test_certificate_files_in_other_formats_are_read(name: str, tmp_path: Path) -> None:
    texts = []
    for number, content in enumerate(FILES[name]):
        file = tmp_path / str(number)
        file.write_bytes(content)
        texts.append(certificate_files.read_as_unencrypted_pem(file) if content else "")
    certificate, key = texts
    found = pem.parse_chain_and_key(certificate, key, NOW_S)
    assert (found.domains, found.chain, found.key) == (("shop.example.com",), LEAF.pem, LEAF.key_pem())


@pytest.mark.parametrize("content", [_pkcs12(b"other"), LEAF.key_pem(b"other").encode(), b"\xff\xfe\xfd", b"hello"])
def test_unsupported_files_are_rejected_with_the_expected_format(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(content)
    with pytest.raises(click.UsageError, match=r"passphrase is wrong|in PEM"):
        certificate_files.read_as_unencrypted_pem(tmp_path / "file")

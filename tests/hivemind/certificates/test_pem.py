"""Tests parsing and validation of uploaded PEM certificates."""

import ssl
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from hivemind.certificates import pem
from tests.hivemind.certificates.making import KeyedCertificate, make_certificate

NOW_S = 1_750_000_000.0
ROOT = make_certificate("root", now_s=NOW_S)
MIDDLE = make_certificate("middle", ROOT, now_s=NOW_S)
TWIN = make_certificate("middle", ROOT, now_s=NOW_S)
OTHER = make_certificate("other", ROOT, "other.example.com", now_s=NOW_S)
AIA = "http://ca.example.com/middle.der"


def make_leaf_certificate(*domains: str, **options: Any) -> KeyedCertificate:
    return make_certificate("leaf", MIDDLE, *(domains or ("shop.example.com",)), now_s=NOW_S, **options)


LEAF = make_leaf_certificate("Shop.example.com", "*.shop.example.com", aia=AIA)


def test_block_order_and_extra_content_of_a_pem_file_do_not_matter() -> None:
    files = [
        (LEAF.pem + MIDDLE.pem, LEAF.key_pem()),
        (ROOT.pem + MIDDLE.pem + OTHER.pem + LEAF.pem, LEAF.key_pem().replace("\n", "\r\n")),
        ("Bag Attributes\n  name: x\n" + LEAF.key_pem() + LEAF.pem + "\nsubject=…\n" + MIDDLE.pem, ""),
    ]
    for chain, key in files:
        found = pem.parse_chain_and_key(chain, key, NOW_S)
        assert (found.chain, found.key) == (LEAF.pem + MIDDLE.pem, LEAF.key_pem())
        assert found.domains == ("shop.example.com", "*.shop.example.com")
        assert found.issuer == "middle"
        assert "'root', which issued it, is not a public root CA" in found.remark


@pytest.mark.parametrize(
    ("chain", "key", "message"),
    [
        ("", "", "certificate: expected PEM"),
        (LEAF.pem, "", "key: expected PEM"),
        (LEAF.pem[:200] + LEAF.pem[260:], LEAF.key_pem(), "certificate: a certificate in it is damaged"),
        (LEAF.pem, OTHER.key_pem(), "key: it does not match the certificate of shop.example.com"),
        (LEAF.pem, LEAF.key_pem(b"secret"), "key: the private key has a passphrase: remove it"),
        (LEAF.pem, LEAF.key_pem()[:60] + LEAF.key_pem()[70:], "key: the private key is damaged"),
        (LEAF.pem, LEAF.key_pem(), "certificate: the intermediate certificate 'middle' is missing: add it"),
        (LEAF.pem + TWIN.pem, LEAF.key_pem(), "certificate: certificate 'middle' in it has not signed"),
        (MIDDLE.pem, MIDDLE.key_pem(), "certificate: expected a subject alternative name: browsers ignore"),
    ],
)  # fmt: skip
def test_unusable_files_are_refused_with_the_reason(chain: str, key: str, message: str) -> None:
    with pytest.raises(pem.Unusable) as refusal:
        pem.parse_chain_and_key(chain, key, NOW_S)
    assert str(refusal.value).startswith(message)


def test_expired_certificates_and_keys_unsupported_by_browsers_are_rejected() -> None:
    old = make_leaf_certificate(days=-2)
    with pytest.raises(pem.Unusable, match="certificate: it expired on 2025-06-13"):
        pem.parse_chain_and_key(old.pem + MIDDLE.pem, old.key_pem(), NOW_S)
    short, modern = (
        make_leaf_certificate(key=rsa.generate_private_key(65537, 1024)),
        make_leaf_certificate(key=ed25519.Ed25519PrivateKey.generate()),
    )
    for one, message in ((short, "2048 bits at least, got 1024"), (modern, "expected an RSA or EC key")):
        with pytest.raises(pem.Unusable, match=message):
            pem.parse_chain_and_key(one.pem, one.key_pem(), NOW_S)


def test_a_certificate_of_a_private_root_needs_no_intermediate() -> None:
    assert "'root', which issued it" in pem.parse_chain_and_key(OTHER.pem, OTHER.key_pem(), NOW_S).remark
    own = make_certificate("own", None, "a.example.com", now_s=NOW_S)
    assert "self-signed" in pem.parse_chain_and_key(own.pem, own.key_pem(), NOW_S).remark


def test_system_root_certificates_are_recognized_by_name() -> None:
    """`ssl` and `cryptography` spell the same names."""
    context = ssl.create_default_context()
    known = [der for der in context.get_ca_certs(binary_form=True) if b"ISRG Root X1" in der]
    assert known, "install ca-certificates"
    assert pem._is_trusted_root_name(x509.load_der_x509_certificate(known[0]).subject)

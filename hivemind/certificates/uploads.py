"""Validates the TLS certificates that users upload, and encrypts their private keys."""

from collections.abc import Callable

import trio

from api.deps import CertificateRefused
from consensus.model.certificate import IssuedCertificate, PemBundle
from consensus.model.secret import DataKey
from consensus.store.state import State
from hivemind.certificates import pem
from hivemind.certificates.decrypted_cache import decrypt_certificate, make_key_associated_data
from hivemind.credentials.data_keys import DataKeyCipher


class CertificateUploadHandler:
    """Validates and encrypts uploaded certificates. Implements `api.deps.CertificateUploads`.

    Args:
        now_s: returns Unix time.
    """

    def __init__(self, keys: DataKeyCipher, now_s: Callable[[], float]) -> None:
        self._keys = keys
        self._now_s = now_s

    async def read(self, certificate: str, key: str) -> tuple[IssuedCertificate, DataKey]:
        try:
            # The first call reads the CAs that this machine trusts, which takes 20 ms.
            found = await trio.to_thread.run_sync(pem.parse_chain_and_key, certificate, key, self._now_s())
        except pem.Unusable as error:
            raise CertificateRefused(str(error)) from None
        return encrypt_certificate(self._keys, found)

    def open(self, state: State, issued: IssuedCertificate) -> PemBundle:
        return decrypt_certificate(self._keys, state, issued)


def encrypt_certificate(keys: DataKeyCipher, found: pem.ParsedCertificate) -> tuple[IssuedCertificate, DataKey]:
    value = keys.seal(found.key.encode(), make_key_associated_data(found.chain))
    issued = IssuedCertificate(
        chain=found.chain,
        domains=found.domains,
        key=value.sealed,
        data_key=value.data_key.id,
        not_before_s=found.not_before_s,
        not_after_s=found.not_after_s,
        issuer=found.issuer,
        remark=found.remark,
    )
    return issued, value.data_key

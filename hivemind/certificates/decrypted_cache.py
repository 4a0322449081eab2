"""Decrypts the TLS certificates in the cluster state for this node's proxy.

The decrypted private keys are kept only in memory.
"""

import math
from collections.abc import Mapping
from hashlib import sha256

import structlog
import trio
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from nacl.exceptions import CryptoError

from consensus.model.certificate import Certificate, CertificateUnavailable, IssuedCertificate, PemBundle
from consensus.replica.state_machine import StateMachine
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.credentials.data_keys import DataKeyCipher
from runtime.supervision.problems import end_problem, record_problem

log = structlog.get_logger()


def make_key_associated_data(chain: str) -> bytes:
    """Return the associated data for encrypting the private key of `chain`.

    It binds the encrypted key to its certificate, so that the key cannot be decrypted for another one.
    """
    leaf = x509.load_pem_x509_certificate(chain.encode())
    public = leaf.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return b"certificate:" + sha256(public).digest()


def decrypt_certificate(keys: DataKeyCipher, state: State, issued: IssuedCertificate) -> PemBundle:
    """Return a certificate with its decrypted key. Raises CertificateUnavailable if this node cannot decrypt it."""
    try:
        key = keys.open(state, issued.key, issued.data_key, make_key_associated_data(issued.chain))
    except CryptoError as error:
        raise CertificateUnavailable(
            "its private key was encrypted with a key that this cluster does not have: upload the certificate again"
        ) from error
    return PemBundle(chain=issued.chain, key=key.decode())


class DecryptedCertificateCache:
    """A cache of the decrypted certificates that the proxy serves.

    `consensus.queries.network.certificates` decides which certificate a route uses.
    """

    def __init__(self, fsm: StateMachine, keys: DataKeyCipher) -> None:
        self._fsm = fsm
        self._keys = keys
        self._rows: Map[str, Certificate] = Map()
        self._bundles: dict[str, tuple[IssuedCertificate, PemBundle | None]] = {}

    async def current(self) -> Mapping[str, PemBundle]:
        """Return all issued certificates, by their keys in `State.certificates`.

        Only new certificates are decrypted, which takes 0.1 ms each.
        """
        state, bundles = self._fsm.state, dict[str, tuple[IssuedCertificate, PemBundle | None]]()
        for key, row in state.certificates.items():
            issued, before = row.issued, self._bundles.get(key)
            if issued is None:
                continue
            if before is not None and before[0] is issued:
                bundles[key] = before
                continue
            try:
                bundles[key] = issued, decrypt_certificate(self._keys, state, issued)
            except CertificateUnavailable as error:
                log.warning("certificate_unavailable", certificate=key, reason=str(error))
                record_problem("certificate_unavailable", str(error), subject=key, again_s=math.inf)
                bundles[key] = issued, None
            await trio.lowlevel.checkpoint()
        for key, (_, bundle) in self._bundles.items():
            if bundle is None and (key not in bundles or bundles[key][1] is not None):
                end_problem("certificate_unavailable", subject=key)
        self._rows, self._bundles = state.certificates, bundles
        return {key: bundle for key, (_, bundle) in bundles.items() if bundle is not None}

    async def wait_for_change(self) -> None:
        """Wait until the certificates differ from those that `current` last returned."""
        await self._fsm.watch.wait_until(lambda: self._fsm.state.certificates is not self._rows)

"""Manages the cluster's accounts at ACME servers. Their private keys are encrypted in the replicated state."""

import math
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import lru_cache
from typing import Literal

import httpx2
import structlog
import trio
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct
from nacl.exceptions import CryptoError
lazy import httpcore2

from consensus.commands import RecordAcmeAccount
from consensus.model.certificate import AcmeAccount
from consensus.model.domain_settings import DomainSettings
from consensus.replica.state_machine import StateMachine
from hivemind.certificates import pem
from hivemind.credentials.data_keys import DataKeyCipher
from hivemind.peer.ca import ClusterCA, encode_private_key_pem
from runtime.outgoing_tls import make_client_context
from runtime.preloading import load
lazy from hivemind.certificates.acme import ACCOUNT_ERRORS, AcmeClient, AcmeError, ExternalAccount

log = structlog.get_logger()

_REQUEST_TIMEOUT_S = 20.0
_REPLACEMENT_INTERVAL_S = 3600.0
"""The minimum interval between replacing lost accounts, because servers rate-limit new accounts."""


class CredentialSources(Struct, frozen=True, kw_only=True):
    """Accessors for the secrets, config files and CA that issuing a certificate may need.

    Attributes:
        secret, config_file: return the contents of the named secret or config file. They raise LookupError.
        ca: returns the cluster's own CA. Raises CertificateInvalid.
    """

    secret: Callable[[str], bytes]
    config_file: Callable[[str], bytes]
    ca: Callable[[], ClusterCA]

    def read_setting_text(
        self, settings: DomainSettings, field: Literal["acme_ca", "acme_secret", "dns_secret", "dns_provider_secret"]
    ) -> str:
        """Return the text of the secret or config file that a setting names, or "" if it names none.

        Raises AcmeError if it is missing or is not text.
        """
        name, read = getattr(settings, field), self.config_file if field == "acme_ca" else self.secret
        try:
            return read(name).decode() if name else ""
        except (LookupError, UnicodeDecodeError) as error:
            reason = str(error) if isinstance(error, LookupError) else "it is not text"
            raise AcmeError(f"domains.{field}: {reason}") from None


class AcmeAccounts:
    """Registers and loads ACME accounts. `record` stores an account in the replicated state."""

    def __init__(
        self,
        fsm: StateMachine,
        keys: DataKeyCipher,
        sources: CredentialSources,
        record: Callable[[RecordAcmeAccount], Awaitable[None]],
    ) -> None:
        self._fsm = fsm
        self._keys = keys
        self._sources = sources
        self._record = record
        self._registering = trio.Lock()
        self._unrecorded: dict[str, ec.EllipticCurvePrivateKey] = {}
        """The keys of accounts that may exist at the server but are not stored yet, by directory URL."""
        self._replaced_at = -math.inf

    @asynccontextmanager
    async def open_client(self, settings: DomainSettings) -> AsyncIterator[AcmeClient]:
        """Yield a client for the ACME server in `settings`, registering an account if needed. Raises AcmeError."""
        directory = settings.directory
        authorities = self._sources.read_setting_text(settings, "acme_ca")
        try:
            context = await trio.to_thread.run_sync(_make_tls_context, authorities)
        except (pem.Unusable, ssl.SSLError) as error:
            raise AcmeError(f"domains.acme_ca: {error}") from None
        await load(lambda: httpcore2)  # httpx2 imports it on first use
        async with httpx2.AsyncClient(verify=context, timeout=_REQUEST_TIMEOUT_S) as http:
            async with self._registering:
                account = self._fsm.state.acme_accounts.get(directory)
                key = (
                    None
                    if account is None
                    else self.decrypt_private_key(
                        account.key, account.data_key, _make_account_associated_data(directory)
                    )
                )
                if account is None or key is None:
                    client = AcmeClient(http, directory, self._choose_new_key(directory))
                    await self._register(client, settings)
                else:
                    client = AcmeClient(http, directory, key, account.url)
                    if account.email != settings.email:
                        await self._change_email(client, settings)
            yield client

    async def replace_if_lost(self, client: AcmeClient, settings: DomainSettings, error: AcmeError) -> bool:
        """Register a new account if `error` means that the server has forgotten or deactivated the current one.

        Returns whether the cluster now has a different account, which the next client will use. Raises AcmeError.
        """
        if error.kind not in ACCOUNT_ERRORS:
            return False
        async with self._registering:
            stored = self._fsm.state.acme_accounts.get(client.directory)
            if stored is not None and stored.url != client.account:
                return True
            return await self._replace_if_lost(client, settings)

    async def _replace_if_lost(self, client: AcmeClient, settings: DomainSettings) -> bool:
        if trio.current_time() < self._replaced_at + _REPLACEMENT_INTERVAL_S or not await client.has_lost_account():
            return False
        # A server never accepts the key of a deactivated account again.
        client.key = self._choose_new_key(client.directory)
        await self._register(client, settings)
        self._replaced_at = trio.current_time()
        return True

    async def _change_email(self, client: AcmeClient, settings: DomainSettings) -> None:
        try:
            await client.change_email(settings.email)
        except AcmeError as error:
            if error.kind not in ACCOUNT_ERRORS or not await self._replace_if_lost(client, settings):
                raise
        else:
            await self._store_account(client, settings)

    def _choose_new_key(self, directory: str) -> ec.EllipticCurvePrivateKey:
        """Return the key for a new account.

        It stays the same until the account is stored, so retries create no duplicate.
        """
        return self._unrecorded.setdefault(directory, ec.generate_private_key(ec.SECP256R1()))

    async def _register(self, client: AcmeClient, settings: DomainSettings) -> None:
        secret = self._sources.read_setting_text(settings, "acme_secret")
        await client.register(settings.email, ExternalAccount.read(secret) if secret else None)
        await self._store_account(client, settings)
        self._unrecorded.pop(client.directory, None)
        log.info("acme_account_registered", server=client.host)

    async def _store_account(self, client: AcmeClient, settings: DomainSettings) -> None:
        value = self._keys.seal(
            encode_private_key_pem(client.key).encode(), _make_account_associated_data(client.directory)
        )
        row = AcmeAccount(
            directory=client.directory,
            url=client.account,
            key=value.sealed,
            data_key=value.data_key.id,
            email=settings.email,
        )
        await self._record(RecordAcmeAccount(row=row, data_key=value.data_key))

    def decrypt_private_key(self, value: bytes, data_key: str, bound_to: bytes) -> ec.EllipticCurvePrivateKey | None:
        """Decrypt the private key of an account or an order.

        Returns None if this cluster cannot decrypt it, for example after restoring another cluster's backup.
        """
        try:
            key = self._keys.open(self._fsm.state, value, data_key, bound_to)
        except CryptoError:
            return None
        found = serialization.load_pem_private_key(key, password=None)
        assert isinstance(found, ec.EllipticCurvePrivateKey)
        return found


@lru_cache(maxsize=1)
def _make_tls_context(authorities: str) -> ssl.SSLContext:
    """Return a TLS context that trusts this machine's CAs and those in the PEM text `authorities`.

    The result is cached, because creating a context takes 20 ms of CPU.

    Raises:
        pem.Unusable, ssl.SSLError: `authorities` does not contain valid certificates.
    """
    context = make_client_context()
    for one in pem.parse_certificates(authorities) if authorities else ():
        context.load_verify_locations(cadata=one.public_bytes(serialization.Encoding.DER))
    return context


def _make_account_associated_data(directory: str) -> bytes:
    return b"acme-account:" + directory.encode()

"""DNS records that prove to an ACME server whom a domain belongs to. A hook of the user sets them.

It has the interface of lego's provider `httpreq`: POST to `/present` and `/cleanup` with `fqdn` and `value`.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Protocol

import httpx2
import structlog
import trio

from hivemind.certificates.acme import AcmeAway
from hivemind.certificates.dns_lookups import DnsLookups, name_record
from hivemind.exports.delivery import TargetAway
from hivemind.exports.http_target import authorization
from runtime.outgoing_tls import make_client_context
from runtime.request_errors import REQUEST_ERRORS, describe_error

log = structlog.get_logger()

TIMEOUT_S = 30.0


class DnsRecords(Protocol):
    """Sets the DNS records of challenges."""

    def record(self, domain: str, answer: str) -> AbstractAsyncContextManager[None]:
        """Give `domain` the record for the key authorization `answer` while the context is open. Raises AcmeError."""


def compute_record_value(answer: str) -> str:
    """Return the value of the TXT record for a key authorization (RFC 8555, section 8.4)."""
    return base64.urlsafe_b64encode(hashlib.sha256(answer.encode()).digest()).decode().rstrip("=")


class DnsHook:
    """Has a webhook set the DNS records of challenges.

    Args:
        url: of the hook.
        login: `user:password` or a token, or None.
    """

    def __init__(self, url: str, login: bytes | None, lookups: DnsLookups) -> None:
        self._url = url.rstrip("/")
        self._login = login
        self._lookups = lookups

    @asynccontextmanager
    async def record(self, domain: str, answer: str) -> AsyncIterator[None]:
        """`domain` has the record for `answer` while the context is open. Raises AcmeAway."""
        name = await self._lookups.follow_aliases(name_record(domain))
        body = {"fqdn": name, "value": compute_record_value(answer)}
        await self._ask("present", body)
        try:
            await self._lookups.wait_for_record(body["fqdn"], body["value"])
            yield
        finally:
            with trio.move_on_after(TIMEOUT_S) as scope:
                scope.shield = True
                try:
                    await self._ask("cleanup", body)
                except AcmeAway as error:
                    log.warning("dns_record_stays", record=body["fqdn"], reason=str(error))

    async def _ask(self, verb: str, body: dict[str, str]) -> None:
        url = f"{self._url}/{verb}"
        try:
            headers = {} if self._login is None else {"Authorization": authorization(self._login)}
            # In a thread, because it takes 20 ms.
            context = await trio.to_thread.run_sync(make_client_context)
            async with httpx2.AsyncClient(timeout=TIMEOUT_S, verify=context) as client:
                answer = await client.post(url, json=body, headers=headers)
        except (*REQUEST_ERRORS, TargetAway) as error:
            raise AcmeAway(f"the DNS hook {url}: {describe_error(error)}") from error
        if answer.is_error:
            text = (answer.text.strip().splitlines() or [""])[0][:200]
            raise AcmeAway(f"the DNS hook {url} responded with {answer.status_code}: {text}")

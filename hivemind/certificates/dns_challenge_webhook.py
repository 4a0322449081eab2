"""Sets the TXT records of ACME DNS-01 challenges through a user-provided webhook.

The webhook has the interface of lego's provider `httpreq`: POST to `/present` and `/cleanup` with `fqdn` and `value`.
"""

import base64
import hashlib
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Protocol

import httpx2
import structlog
import trio

from hivemind.certificates.acme import AcmeAway
from hivemind.certificates.dns_lookups import DnsLookups, challenge_record_name
from hivemind.exports.delivery import TargetAway
from hivemind.exports.http_target import make_authorization_header
from runtime.outgoing_tls import make_client_context
from runtime.request_errors import REQUEST_ERRORS, describe_error

log = structlog.get_logger()

TIMEOUT_S = 30.0


class DnsChallengeProvider(Protocol):
    """The interface for setting the TXT records of DNS-01 challenges."""

    def publish_challenge_record(self, domain: str, answer: str) -> AbstractAsyncContextManager[None]:
        """Publish the challenge record of `domain` for as long as the context is open. Raises AcmeError.

        `answer` is the key authorization.
        """


def compute_txt_record_value(answer: str) -> str:
    """Return the value of the TXT record for a key authorization (RFC 8555, section 8.4)."""
    return base64.urlsafe_b64encode(hashlib.sha256(answer.encode()).digest()).decode().rstrip("=")


class WebhookDnsProvider:
    """Sets the TXT records of DNS-01 challenges by calling a webhook.

    Args:
        url: the webhook's base URL.
        login: the webhook's credentials, as `user:password` or a token, or None.
    """

    def __init__(self, url: str, login: bytes | None, lookups: DnsLookups) -> None:
        self._url = url.rstrip("/")
        self._login = login
        self._lookups = lookups

    @asynccontextmanager
    async def publish_challenge_record(self, domain: str, answer: str) -> AsyncIterator[None]:
        """Publish the challenge record of `domain` for as long as the context is open. Raises AcmeAway."""
        name = await self._lookups.follow_cname_chain(challenge_record_name(domain))
        body = {"fqdn": name, "value": compute_txt_record_value(answer)}
        await self._call_hook("present", body)
        try:
            await self._lookups.wait_for_txt_propagation(body["fqdn"], body["value"])
            yield
        finally:
            with trio.move_on_after(TIMEOUT_S) as scope:
                scope.shield = True
                try:
                    await self._call_hook("cleanup", body)
                except AcmeAway as error:
                    log.warning("dns_record_stays", record=body["fqdn"], reason=str(error))

    async def _call_hook(self, verb: str, body: dict[str, str]) -> None:
        url = f"{self._url}/{verb}"
        try:
            headers = {} if self._login is None else {"Authorization": make_authorization_header(self._login)}
            # In a thread, because it takes 20 ms.
            context = await trio.to_thread.run_sync(make_client_context)
            async with httpx2.AsyncClient(timeout=TIMEOUT_S, verify=context) as client:
                answer = await client.post(url, json=body, headers=headers)
        except (*REQUEST_ERRORS, TargetAway) as error:
            raise AcmeAway(f"the DNS hook {url}: {describe_error(error)}") from error
        if answer.is_error:
            text = (answer.text.strip().splitlines() or [""])[0][:200]
            raise AcmeAway(f"the DNS hook {url} responded with {answer.status_code}: {text}")

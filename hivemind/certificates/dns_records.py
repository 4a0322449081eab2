"""DNS records that prove to an ACME server whom a domain belongs to. A hook of the user sets them.

It has the interface of lego's provider `httpreq`: POST to `/present` and `/cleanup` with `fqdn` and `value`.
"""

from __future__ import annotations

import base64
import hashlib
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import dns.asyncresolver
import dns.exception
import httpx2
import structlog
import trio

from hivemind.certificates.acme import AcmeAway
from hivemind.exports.delivery import TargetAway
from hivemind.exports.http_target import authorization
from runtime.request_errors import REQUEST_ERRORS

log = structlog.get_logger()

TIMEOUT_S = 30.0
LONGEST_WAIT_S = 120.0
BLIND_WAIT_S = 30.0
PORT = 53
_LOOK_S = 2.0
_PREFIX = "_acme-challenge"
Visible = Callable[[str, str], Awaitable[None]]
"""Returns when the servers of the domain have the record with this name and value, or after a while."""


class DnsHook:
    """Has a webhook set the DNS records of challenges.

    Args:
        url: of the hook.
        login: `user:password` or a token, or None.
        visible: as `Visible`.
    """

    def __init__(self, url: str, login: bytes | None, visible: Visible) -> None:
        self._url = url.rstrip("/")
        self._login = login
        self._visible = visible

    @asynccontextmanager
    async def record(self, domain: str, answer: str) -> AsyncIterator[None]:
        """`domain` has the record for `answer` while the context is open. Raises AcmeAway."""
        digest = hashlib.sha256(answer.encode()).digest()
        body = {
            "fqdn": f"{_PREFIX}.{domain}.",
            "value": base64.urlsafe_b64encode(digest).decode().rstrip("="),
        }
        await self._ask("present", body)
        try:
            await self._visible(body["fqdn"], body["value"])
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
            context = await trio.to_thread.run_sync(ssl.create_default_context)
            async with httpx2.AsyncClient(timeout=TIMEOUT_S, verify=context) as client:
                answer = await client.post(url, json=body, headers=headers)
        except (*REQUEST_ERRORS, TargetAway) as error:
            raise AcmeAway(f"the DNS hook {url}: {str(error) or type(error).__name__}") from error
        if answer.is_error:
            text = (answer.text.strip().splitlines() or [""])[0][:200]
            raise AcmeAway(f"the DNS hook {url} answers {answer.status_code}: {text}")


async def visible_everywhere(name: str, value: str) -> None:
    """Waits until all name servers of the zone have the record, for two minutes at most.

    They are asked directly, because others remember that there was no record. Where they cannot be found, it waits as
    long as most of them need.
    """
    with trio.move_on_after(LONGEST_WAIT_S):
        try:
            waiting = await _name_servers(name)
        except (dns.exception.DNSException, OSError) as error:
            log.info("name_servers_not_found", record=name, reason=str(error))
            await trio.sleep(BLIND_WAIT_S)
            return
        while waiting:
            if await _has(waiting[-1], name, value):
                waiting.pop()
            else:
                await trio.sleep(_LOOK_S)


async def _name_servers(name: str) -> list[str]:
    """The addresses of the servers that have the zone of `name`. Raises dns.exception.DNSException, OSError."""
    resolver = dns.asyncresolver.Resolver()
    zone = await dns.asyncresolver.zone_for_name(name, resolver=resolver)
    return [
        next(iter((await resolver.resolve_name(str(server.target))).addresses()))
        for server in await resolver.resolve(zone, "NS")
    ]


async def _has(server: str, name: str, value: str) -> bool:
    resolver = dns.asyncresolver.Resolver(configure=False)
    resolver.nameservers = [server]
    resolver.port = PORT
    try:
        found = await resolver.resolve(name, "TXT", lifetime=_LOOK_S)
    except (dns.exception.DNSException, OSError):
        return False
    return any(value.encode() in record.strings for record in found)

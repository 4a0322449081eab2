"""DNS lookups for ACME DNS-01 challenges: finds where the TXT record belongs, and awaits propagation."""

import secrets
from collections.abc import Sequence

import dns.exception
import structlog
import trio
lazy from dns import asyncresolver, nameserver
lazy from dns.resolver import NXDOMAIN, NoAnswer

from runtime.preloading import load

log = structlog.get_logger()

PROPAGATION_TIMEOUT_S = 900.0
"""The timeout for a name server that responds but lacks the record.

Some providers publish changes only every few minutes.
"""
BLIND_WAIT_S = 30.0
"""How long to wait for propagation if the name servers cannot be found or reached."""
PORT = 53
_QUERY_TIMEOUT_S = 2.0
_PAUSE_S = 2.0
_MAX_CNAME_HOPS = 16
_ERRORS = (dns.exception.DNSException, OSError)


def challenge_record_name(domain: str) -> str:
    """Return the DNS name of the challenge record for `domain`, with a trailing dot."""
    return f"_acme-challenge.{domain}."


async def _import_resolver() -> None:
    """Lazily import dnspython's resolver modules. They take a MiB, and most nodes never use DNS-01 challenges."""
    await load(lambda: (asyncresolver, nameserver))


class DnsLookups:
    """Performs the DNS lookups for challenges.

    `resolvers` has (address, port) pairs. If it is empty, this machine's resolvers are used.
    """

    def __init__(self, resolvers: Sequence[tuple[str, int]]) -> None:
        self.resolvers = resolvers

    async def follow_cname_chain(self, name: str) -> str:
        """Follow the CNAME chain from `name` and return its target, or `name` itself if it has no CNAME.

        A CNAME that comes from a wildcard is ignored, because it stops applying as soon as `name` has its own record.
        """
        await _import_resolver()
        for _ in range(_MAX_CNAME_HOPS):
            target = await self._find_cname(name)
            if target is None or target == await self._find_cname(f"_{secrets.token_hex(8)}.{name.partition('.')[2]}"):
                break
            name = target
        return name

    async def wait_for_txt_propagation(self, name: str, value: str) -> None:
        """Wait until all of the zone's name servers have the TXT record, for at most `PROPAGATION_TIMEOUT_S`.

        The name servers are queried directly, because resolvers cache the absence of a record.
        """
        await _import_resolver()
        with trio.move_on_after(PROPAGATION_TIMEOUT_S):
            try:
                resolver = self._make_resolver()
                zone = await asyncresolver.zone_for_name(name, resolver=resolver)
                servers = [str(server.target) for server in await resolver.resolve(zone, "NS")]
            except _ERRORS as error:
                log.info("name_servers_not_found", record=name, reason=str(error))
                await trio.sleep(BLIND_WAIT_S)
                return
            async with trio.open_nursery() as nursery:
                for server in servers:
                    nursery.start_soon(self._wait_for_record_at_name_server, server, name, value)

    async def _wait_for_record_at_name_server(self, server: str, name: str, value: str) -> None:
        """Wait for the record at any address of `server`, since this node may lack IPv4 or IPv6."""
        with trio.move_on_after(BLIND_WAIT_S) as silence:
            addresses = [address for kind in ("A", "AAAA") for address in await self._resolve_records(server, kind)]
            while True:
                for address in addresses:
                    values = await _query_txt_values(address, name)
                    if values is not None:
                        if value.encode() in values:
                            return
                        silence.deadline = trio.current_time() + BLIND_WAIT_S
                        addresses = [address]
                        break
                await trio.sleep(_PAUSE_S)
        log.info("name_server_silent", record=name, server=server)

    async def _find_cname(self, name: str) -> str | None:
        return next(iter(await self._resolve_records(name, "CNAME")), None)

    async def _resolve_records(self, name: str, kind: str) -> list[str]:
        """Return the records of type `kind` as text. The list is also empty if the lookup fails."""
        try:
            return [record.to_text() for record in await self._make_resolver().resolve(name, kind)]
        except NXDOMAIN, NoAnswer:
            return []
        except _ERRORS as error:
            log.info("dns_lookup_failed", name=name, kind=kind, reason=str(error))
            return []

    def _make_resolver(self) -> asyncresolver.Resolver:
        """Create a DNS resolver. Raises DNSException if this machine has no resolvers configured."""
        return _make_resolver_at(self.resolvers) if self.resolvers else asyncresolver.Resolver()


def _make_resolver_at(servers: Sequence[tuple[str, int]]) -> asyncresolver.Resolver:
    resolver = asyncresolver.Resolver(configure=False)
    resolver.nameservers = [nameserver.Do53Nameserver(address, port) for address, port in servers]
    return resolver


async def _query_txt_values(address: str, name: str) -> list[bytes] | None:
    """Query the name server at `address` for TXT records. Return their values, or None if it does not respond."""
    try:
        found = await _make_resolver_at([(address, PORT)]).resolve(name, "TXT", lifetime=_QUERY_TIMEOUT_S)
    except NXDOMAIN, NoAnswer:
        return []
    except _ERRORS:
        return None
    return [text for record in found for text in record.strings]

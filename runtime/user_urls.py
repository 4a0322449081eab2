"""Requests of this node to URLs that users name, such as those of chart repositories and webhooks.

The node reaches services that its users may not reach: those that listen only on the node itself, and the metadata
server of a cloud. So URLs may not lead to the node's own addresses or link-local ones, unless a setting allows them.
The ports of apps are open to them, or a git server in the cluster could not serve its pipelines.

The servers of volumes and backups pass the same check. They may not be on other nodes either.
"""

from __future__ import annotations

import ipaddress
import socket
import ssl
import urllib.request
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

import httpx2
import psutil
import trio

from consensus.queries.node_addresses import is_of_node
from consensus.store.state import State
from runtime.outgoing_tls import make_client_context

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network
_CONNECT_TIMEOUT_S = 10.0


def may_lead_to(address: Address, own: Collection[Address], allowed: Iterable[Network]) -> bool:
    """Whether users may name URLs with this address. `own`: those of this machine's interfaces."""
    address = _unmapped(address)
    if any(address in network for network in allowed):
        return True
    return not (address.is_loopback or address.is_link_local or address.is_unspecified or address in own)


def _unmapped(address: Address) -> Address:
    return getattr(address, "ipv4_mapped", None) or address


def own_addresses() -> frozenset[Address]:
    return frozenset(
        ipaddress.ip_address(address.address.partition("%")[0])
        for link in psutil.net_if_addrs().values()
        for address in link
        if address.family in (socket.AF_INET, socket.AF_INET6)
    )


class UserUrls:
    """Checks where the URLs of users lead, and makes clients that connect only there.

    Args:
        allowed: the addresses of this machine and its links that URLs may lead to.
        leads_to_apps: whether this node has opened a TCP port for apps. Takes the port, and whether IPv6 is meant:
            another program may have the same port for the other version of IP.
    """

    def __init__(
        self, allowed: Iterable[Network] = (), leads_to_apps: Callable[[int, bool], bool] = lambda port, ipv6: False
    ) -> None:
        self._allowed = tuple(allowed)
        self._leads_to_apps = leads_to_apps

    @asynccontextmanager
    async def client(
        self, *, timeout_s: float, follow_redirects: bool = False, ca_file: str | None = None
    ) -> AsyncIterator[httpx2.AsyncClient]:
        """A client whose requests raise httpx2.ConnectError if the URL, or one that it redirects to, is not allowed.

        It trusts the certificates of the system, and those in `ca_file`. Raises OSError if that cannot be read.
        """
        # In a thread, because it takes 20 ms.
        context = await trio.to_thread.run_sync(make_client_context)
        if ca_file:
            await trio.to_thread.run_sync(context.load_verify_locations, ca_file)
        async with httpx2.AsyncClient(
            transport=_Transport(self, context),
            timeout=httpx2.Timeout(timeout_s, connect=min(timeout_s, _CONNECT_TIMEOUT_S)),
            follow_redirects=follow_redirects,
        ) as client:
            yield client

    async def addresses(self, host: str, port: int | None, *, cluster: State | None = None) -> list[Address]:
        """The addresses of `host` that are allowed. Raises OSError, and httpx2.ConnectError if none is.

        Args:
            port: None if the caller may connect to any port.
            cluster: if given, the addresses of all its nodes and containers are refused, too.
        """
        try:
            found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except UnicodeError:
            raise OSError("this is not a valid host name") from None
        addresses = list(dict.fromkeys(ipaddress.ip_address(item[4][0]) for item in found))
        of_machine, own = own_addresses(), set[Address]()
        for each in map(_unmapped, addresses):
            to_apps = port is not None and self._leads_to_apps(port, each.version == 6)
            is_of_cluster = cluster is not None and is_of_node(cluster, str(each), at_port_of_apps=to_apps)
            if is_of_cluster or (each in of_machine and not to_apps):
                own.add(each)
        usable = [address for address in addresses if may_lead_to(address, own, self._allowed)]
        if not usable:
            where = host if host == str(addresses[0]) else f"{host}, {addresses[0]}"
            rule = "URLs may not lead to the node itself" if cluster is None else "servers may not be on a node"
            raise httpx2.ConnectError(
                f"{rule} or its link ({where}), unless the node's setting `allowed_targets` has the address"
            )
        return usable


class _Transport(httpx2.AsyncBaseTransport):
    """Connects to the addresses that were checked, whatever a second look-up would return.

    Connections are kept by host: two hosts with one address may have different certificates.
    """

    def __init__(self, urls: UserUrls, context: ssl.SSLContext) -> None:
        self._urls = urls
        self._context = context
        self._by_host: dict[tuple[str, str | None], httpx2.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        host, proxy = request.url.host, _proxy_for(request.url)
        try:
            port = request.url.port or (443 if request.url.scheme == "https" else 80)
            addresses = await self._urls.addresses(host, port)
        except OSError as error:
            # A proxy may know names that this machine does not.
            if proxy is None:
                raise httpx2.ConnectError(f"{host}: {error.strerror or error}") from None
            addresses = []
        inner = self._by_host.get((host, proxy))
        if inner is None:
            inner = self._by_host[host, proxy] = httpx2.AsyncHTTPTransport(verify=self._context, proxy=proxy)
        if proxy is not None:
            return await inner.handle_async_request(request)
        for address in addresses[:-1]:
            try:
                return await inner.handle_async_request(_at(address, request))
            except (httpx2.ConnectError, httpx2.ConnectTimeout):
                continue
        return await inner.handle_async_request(_at(addresses[-1], request))

    async def aclose(self) -> None:
        for inner in self._by_host.values():
            await inner.aclose()


def _at(address: Address, request: httpx2.Request) -> httpx2.Request:
    """The same request, sent to `address`. Its Host header stays."""
    return httpx2.Request(
        request.method,
        request.url.copy_with(host=str(address)),
        headers=request.headers,
        stream=request.stream,
        extensions={**request.extensions, "sni_hostname": request.url.host},
    )


def _proxy_for(url: httpx2.URL) -> str | None:
    """The proxy that the daemon's environment names."""
    if urllib.request.proxy_bypass(url.host):
        return None
    proxies = urllib.request.getproxies()
    proxy = proxies.get(url.scheme) or proxies.get("all")
    return f"http://{proxy}" if proxy and "://" not in proxy else proxy

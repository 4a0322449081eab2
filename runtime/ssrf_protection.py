"""SSRF protection for requests to user-supplied URLs, such as chart repositories and webhooks.

The node can reach services that its users must not: services that listen only on the node itself, and a cloud's
metadata server. URLs therefore may not resolve to the node's own addresses or to link-local addresses, unless a setting
allows them. Ports that the node has opened for apps are allowed, so that pipelines can use a git server that runs in
the cluster.

The servers of network volumes and backup targets go through the same check. For them, the addresses of the other nodes
are forbidden too.
"""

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
lazy import httpcore2

from consensus.queries.network.node_addresses import is_node_address
from consensus.store.state import State
from runtime.outgoing_tls import make_client_context
from runtime.preloading import load

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network
_CONNECT_TIMEOUT_S = 10.0


def is_allowed_address(address: Address, own: Collection[Address], allowed: Iterable[Network]) -> bool:
    """Return whether a user's URL may resolve to `address`. `own` holds this machine's interface addresses."""
    address = _unmap_ipv4(address)
    if any(address in network for network in allowed):
        return True
    return not (address.is_loopback or address.is_link_local or address.is_unspecified or address in own)


def _unmap_ipv4(address: Address) -> Address:
    return getattr(address, "ipv4_mapped", None) or address


def own_addresses() -> frozenset[Address]:
    return frozenset(
        ipaddress.ip_address(address.address.partition("%")[0])
        for link in psutil.net_if_addrs().values()
        for address in link
        if address.family in (socket.AF_INET, socket.AF_INET6)
    )


class UserUrlGuard:
    """Validates the addresses of user-supplied URLs, and creates HTTP clients that connect only to allowed ones.

    Args:
        allowed: local and link-local networks that URLs may nevertheless resolve to.
        leads_to_apps: returns whether this node has opened a TCP port for apps. It takes the port and an IPv6 flag,
            because another program may use the same port with the other IP version.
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
        """Open an HTTP client that raises httpx2.ConnectError if a URL or redirect target is not allowed.

        It trusts the system's certificates and those in `ca_file`. Raises OSError if that file cannot be read.
        """
        await load(lambda: httpcore2)  # httpx2 imports it on first use
        # In a thread, because it takes 20 ms.
        context = await trio.to_thread.run_sync(make_client_context)
        if ca_file:
            await trio.to_thread.run_sync(context.load_verify_locations, ca_file)
        async with httpx2.AsyncClient(
            transport=_CheckedAddressTransport(self, context),
            timeout=httpx2.Timeout(timeout_s, connect=min(timeout_s, _CONNECT_TIMEOUT_S)),
            follow_redirects=follow_redirects,
        ) as client:
            yield client

    async def addresses(self, host: str, port: int | None, *, cluster: State | None = None) -> list[Address]:
        """Resolve `host` and return its allowed addresses.

        Raises OSError if resolution fails, and httpx2.ConnectError if no address is allowed.

        Args:
            port: None if the caller may connect to any port.
            cluster: if given, the addresses of all its nodes and containers are refused too.
        """
        try:
            found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except UnicodeError:
            raise OSError("this is not a valid host name") from None
        addresses = list(dict.fromkeys(ipaddress.ip_address(item[4][0]) for item in found))
        of_machine, own = own_addresses(), set[Address]()
        for each in map(_unmap_ipv4, addresses):
            to_apps = port is not None and self._leads_to_apps(port, each.version == 6)
            is_of_cluster = cluster is not None and is_node_address(cluster, str(each), at_port_of_apps=to_apps)
            if is_of_cluster or (each in of_machine and not to_apps):
                own.add(each)
        usable = [address for address in addresses if is_allowed_address(address, own, self._allowed)]
        if not usable:
            where = host if host == str(addresses[0]) else f"{host}, {addresses[0]}"
            rule = "URLs may not lead to the node itself" if cluster is None else "servers may not be on a node"
            raise httpx2.ConnectError(
                f"{rule} or its link ({where}), unless the node's setting `allowed_targets` has the address"
            )
        return usable


class _CheckedAddressTransport(httpx2.AsyncBaseTransport):
    """An HTTP transport that connects only to the addresses that were checked, which prevents DNS rebinding.

    Connections are pooled by host name, because two hosts with the same address may have different certificates.
    """

    def __init__(self, urls: UserUrlGuard, context: ssl.SSLContext) -> None:
        self._urls = urls
        self._context = context
        self._by_host: dict[tuple[str, str | None], httpx2.AsyncHTTPTransport] = {}

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        host, proxy = request.url.host, _find_http_proxy(request.url)
        try:
            port = request.url.port or (443 if request.url.scheme == "https" else 80)
            addresses = await self._urls.addresses(host, port)
        except OSError as error:
            # A proxy may be able to resolve names that this machine cannot.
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
                return await inner.handle_async_request(_copy_request_to_address(address, request))
            except httpx2.ConnectError, httpx2.ConnectTimeout:
                continue
        return await inner.handle_async_request(_copy_request_to_address(addresses[-1], request))

    async def aclose(self) -> None:
        for inner in self._by_host.values():
            await inner.aclose()


def _copy_request_to_address(address: Address, request: httpx2.Request) -> httpx2.Request:
    """Return a copy of the request that is sent to `address`, with the original Host header."""
    return httpx2.Request(
        request.method,
        request.url.copy_with(host=str(address)),
        headers=request.headers,
        stream=request.stream,
        extensions={**request.extensions, "sni_hostname": request.url.host},
    )


def _find_http_proxy(url: httpx2.URL) -> str | None:
    """Return the HTTP proxy that the daemon's environment configures for the URL, or None."""
    if urllib.request.proxy_bypass(url.host):
        return None
    proxies = urllib.request.getproxies()
    proxy = proxies.get(url.scheme) or proxies.get("all")
    return f"http://{proxy}" if proxy and "://" not in proxy else proxy

"""Pins a botocore client's connections to validated addresses, so that a second DNS lookup cannot redirect it.

botocore has no setting for this. Rewriting the URL would also change the name that TLS verifies, so the client gets
custom connection classes instead. They keep the host name, but open their socket to the validated address.
"""

import socket
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Any
from urllib.parse import urlsplit

import trio
lazy from botocore.httpsession import NewConnectionError

Address = IPv4Address | IPv6Address
Resolve = Callable[[str, int], Awaitable[Sequence[Address]]]
"""A function that returns the allowed addresses for a host and port, as `UserUrlGuard.addresses` does."""


def pin_addresses(client: Any, resolve: Resolve) -> None:
    """Validate the address of every request of `client`, including redirects, and connect only to that address.

    Requests must run in trio's worker threads. A request raises the errors of `resolve`, except that an OSError (a name
    with no address) becomes a connection failure.
    """
    checked: dict[tuple[str, int], Sequence[Address]] = {}

    def check(request: Any, **_: object) -> None:
        url = urlsplit(request.url)
        server = (url.hostname or "").rstrip("."), url.port or (443 if url.scheme == "https" else 80)
        try:
            checked[server] = trio.from_thread.run(resolve, url.hostname or "", server[1])
        except OSError:
            # An HTTP proxy from the daemon's environment may resolve names that this machine cannot.
            checked.pop(server, None)

    def open_socket(connection: Any) -> socket.socket:
        failure: OSError = socket.gaierror(socket.EAI_NONAME, f"{connection.host} has no address")
        for address in checked.get((connection.host.strip("[]"), connection.port), ()):
            try:
                opened = socket.create_connection((str(address), connection.port), connection.timeout)
            except OSError as error:
                failure = error
                continue
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return opened
        raise NewConnectionError(connection, str(failure)) from failure

    def pin(pool: Any) -> type:
        connection = type(pool.ConnectionCls.__name__, (pool.ConnectionCls,), {"_new_conn": open_socket})
        return type(pool.__name__, (pool,), {"ConnectionCls": connection})

    client.meta.events.register("before-send.s3", check)
    # Connections to a proxy use separate pool managers, so they are not affected.
    manager = client._endpoint.http_session._manager
    manager.pool_classes_by_scheme = {scheme: pin(pool) for scheme, pool in manager.pool_classes_by_scheme.items()}

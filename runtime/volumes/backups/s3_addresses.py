"""Makes a client of botocore connect only to addresses that were checked, whatever a second look-up would return.

botocore has no setting for this. A changed URL would also change the name that TLS verifies, so the client gets
connections of its own kind. They keep the name, and open their socket to the checked address.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Any
from urllib.parse import urlsplit

import trio

Address = IPv4Address | IPv6Address
Resolve = Callable[[str, int], Awaitable[Sequence[Address]]]
"""Returns the allowed addresses of a host and port, as `UserUrls.addresses` does."""


def pin_addresses(client: Any, resolve: Resolve) -> None:
    """Check each request of `client`, also one that follows a redirect. Requests must run in trio's worker threads.

    A request raises the errors of `resolve`, except OSError: a name without an address is a failure to connect.
    """
    from botocore.httpsession import NewConnectionError

    checked: dict[tuple[str, int], Sequence[Address]] = {}

    def check(request: Any, **_: object) -> None:
        url = urlsplit(request.url)
        server = (url.hostname or "").rstrip("."), url.port or (443 if url.scheme == "https" else 80)
        try:
            checked[server] = trio.from_thread.run(resolve, url.hostname or "", server[1])
        except OSError:
            # A proxy of the daemon's environment may know names that this machine does not.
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
    # Connections to a proxy have managers of their own.
    manager = client._endpoint.http_session._manager
    manager.pool_classes_by_scheme = {scheme: pin(pool) for scheme, pool in manager.pool_classes_by_scheme.items()}

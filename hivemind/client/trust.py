"""The certificate authorities that a client trusts."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING

from hivemind.client.errors import ClientError

if TYPE_CHECKING:
    import ssl


def trusted_by_clients_of(servers: Sequence[str], ca: str | None = None) -> bool | ssl.SSLContext:
    """The argument `verify` of httpx: the pinned `ca`, else `authorities`, or none if no server uses TLS.

    Loading those of the system takes 30 ms of CPU, a third of the cost of a command such as `hivemind node ls`.
    """
    import ssl

    if ca is not None:
        return trusted(ca)
    if any(server.lower().startswith("https:") for server in servers):
        return authorities() if are_known() else True
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def trusted(ca: str | None) -> ssl.SSLContext:
    """Trusts the nodes of the cluster whose CA is `ca` (PEM), or without one `authorities`. Raises ClientError."""
    if ca is None:
        return authorities()
    from hivemind.client.pinning import pinned_context

    return pinned_context(ca)


def urls_for(servers: Sequence[str], ca: str | None) -> Sequence[str]:
    """The URLs that a client uses. With a pinned `ca`, all of them have TLS, so that no failover loses it."""
    if ca is None:
        return servers
    from hivemind.client.pinning import secured

    return [secured(server) for server in servers]


def are_known() -> bool:
    """Whether `authorities` finds some. Where OpenSSL does not know those of the system, httpx looks at more places."""
    import ssl

    named = os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")
    return bool(named) or ssl.get_default_verify_paths().cafile is not None


def authorities() -> ssl.SSLContext:
    """Trusts the authorities of SSL_CERT_FILE, else those of SSL_CERT_DIR, else those of the system.

    Raises ClientError if the file cannot be read.
    """
    # Imported here, as clients on the cluster's own machines mostly use no TLS.
    import ssl

    file, folder = os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")
    try:
        if file:
            return ssl.create_default_context(cafile=file)
        return ssl.create_default_context(capath=folder) if folder else ssl.create_default_context()
    except OSError as error:
        raise ClientError(f"SSL_CERT_FILE: {file}: expected a file with certificates; {error}") from error

"""Choose the certificate authorities that the API client trusts: a pinned cluster CA or the system's."""

import os
from collections.abc import Sequence
lazy import ssl

from hivemind.client.errors import ClientError
lazy from hivemind.client.pinning import pinned_context, secured


def trusted_by_clients_of(servers: Sequence[str], ca: str | None = None) -> bool | ssl.SSLContext:
    """Return the `verify` argument for httpx: the pinned `ca` if given, else the system's authorities.

    If no server uses TLS, no authorities are loaded. Loading the system's takes 30 ms of CPU, which is a third of the
    cost of a command such as `hivemind node ls`.
    """
    if ca is not None:
        return trusted(ca)
    if any(server.lower().startswith("https:") for server in servers):
        return authorities() if are_known() else True
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def trusted(ca: str | None) -> ssl.SSLContext:
    """Return a TLS context that trusts the cluster CA `ca` (PEM), or the system's CAs if `ca` is None.

    Raises ClientError.
    """
    if ca is None:
        return authorities()
    return pinned_context(ca)


def urls_for(servers: Sequence[str], ca: str | None) -> Sequence[str]:
    """Return the server URLs to use.

    With a pinned `ca`, all become https://, so that a failover cannot drop TLS.
    """
    if ca is None:
        return servers
    return [secured(server) for server in servers]


def are_known() -> bool:
    """Return whether OpenSSL can find any of the system's CA certificates.

    If OpenSSL cannot locate the system's certificates, httpx has to be used, because it searches more places.
    """
    named = os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")
    return bool(named) or ssl.get_default_verify_paths().cafile is not None


def authorities() -> ssl.SSLContext:
    """Return a TLS context that trusts the CAs in SSL_CERT_FILE, else in SSL_CERT_DIR, else the system's.

    Raises ClientError if the file cannot be read.
    """
    file, folder = os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")
    try:
        if file:
            return ssl.create_default_context(cafile=file)
        return ssl.create_default_context(capath=folder) if folder else ssl.create_default_context()
    except OSError as error:
        raise ClientError(f"SSL_CERT_FILE: {file}: expected a file with certificates; {error}") from error

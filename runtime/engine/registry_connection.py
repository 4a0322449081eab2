"""Connect to an image registry for lookups, with the same TLS trust settings as the container engine."""

import ipaddress
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import anyio
import anyio.to_thread
import httpx2
lazy import httpcore2

from runtime.engine.base import Engine, EngineInfo
from runtime.engine.errors import EngineError
from runtime.engine.registry_client import RegistryClient, RegistryError
from runtime.engine.registry_login import RegistryLogin
from runtime.outgoing_tls import make_client_context
from runtime.preloading import load
from runtime.request_errors import REQUEST_ERRORS

CERTIFICATE_FOLDERS = (Path("/etc/docker/certs.d"), Path("/etc/containers/certs.d"))
"""Docker and Podman trust the certificates ``HOST/*.crt`` in these directories."""
_ENGINE_TIMEOUT_S = 2.0


@asynccontextmanager
async def open_registry(
    host: str, login: RegistryLogin | None, engine: Engine | None = None
) -> AsyncIterator[RegistryClient]:
    """Yield a registry client that fails rather than retries if the registry is busy. Raises RegistryError.

    If `engine` lists the registry as insecure, any certificate is accepted, and plain HTTP is the fallback.
    """
    await load(lambda: httpcore2)  # httpx2 imports it on first use
    is_insecure = engine is not None and await _is_insecure_registry(host, engine)
    context = await anyio.to_thread.run_sync(_make_ssl_context, host, is_insecure)
    username, password = (None, None) if login is None else (login.username, login.password)
    try:
        http = httpx2.AsyncClient(timeout=None, verify=context)
    except (httpx2.InvalidURL, ValueError) as error:
        raise RegistryError(f"cannot be reached through the proxy in the daemon's environment: {error}") from None
    async with http:
        is_plain = not await _has_tls(http, host) if is_insecure else None
        yield RegistryClient(http, host, username, password, patience_s=0.0, is_plain=is_plain)


def _make_ssl_context(host: str, is_insecure: bool) -> ssl.SSLContext:
    context = make_client_context()
    if is_insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    for folder in CERTIFICATE_FOLDERS:
        # The daemon may lack permission to read them. The request then fails with an error that mentions
        # `tls.trusted_ca`.
        with suppress(OSError):
            for file in (folder / host).glob("*.crt"):
                # One bad or vanished file must not hide the others.
                with suppress(OSError):
                    context.load_verify_locations(file)
    return context


async def _is_insecure_registry(host: str, engine: Engine) -> bool:
    """Return whether the engine lists `host` as an insecure registry.

    Returns False if the engine or DNS does not respond, so that the certificate is verified.
    """
    with anyio.move_on_after(_ENGINE_TIMEOUT_S), suppress(EngineError, OSError, ValueError, httpx2.InvalidURL):
        return await _is_listed_as_insecure(host, await engine.info())
    return False


async def _is_listed_as_insecure(host: str, info: EngineInfo) -> bool:
    if host in info.secure_by_registry:
        return not info.secure_by_registry[host]
    if not (networks := [ipaddress.ip_network(each, strict=False) for each in info.insecure_networks]):
        return False
    found = await anyio.getaddrinfo(httpx2.URL(f"//{host}").host, None)
    return any(ipaddress.ip_address(each[4][0]) in network for each in found for network in networks)


async def _has_tls(http: httpx2.AsyncClient, host: str) -> bool:
    try:
        await http.head(f"https://{host}/v2/")
    except REQUEST_ERRORS:
        return False
    return True

"""A temporary loopback registry that forwards all requests to a remote cluster, for `image push`."""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import partial

import httpx2
import trio
from anyio.from_thread import start_blocking_portal

from hivemind.client.trust import trusted_by_clients_of
from runtime.registry.http import serve_connection
from runtime.registry.messages import Bytes, RegistryRequest, RegistryResponse, error_response
lazy from hivemind.client import Credentials

_PORT = 4486
"""The preferred port. It is fixed because the engine remembers, by host and port, which layers a registry has."""
_CHUNK_BYTES = 512 * 1024
_FORWARDED_REQUEST_HEADERS = frozenset({"content-type", "content-range", "accept", "range"})
_FORWARDED_RESPONSE_HEADERS = frozenset(
    {"content-type", "location", "range", "docker-content-digest", "docker-upload-uuid"}
)


@contextmanager
def open_registry_proxy(server: str, credentials: Credentials, ca: str | None) -> Iterator[str]:
    """Run the registry proxy in a thread for the duration of the block, and yield its address.

    `ca` is the pinned CA certificate of the cluster, as for `Client`.
    """
    with start_blocking_portal("trio") as portal:
        running, address = portal.start_task(_serve_registry_proxy, server, credentials, ca)
        try:
            yield str(address)
        finally:
            running.cancel()


async def _serve_registry_proxy(
    server: str, credentials: Credentials, ca: str | None, *, task_status: trio.TaskStatus[str]
) -> None:
    try:
        listeners = await trio.open_tcp_listeners(_PORT, host="127.0.0.1")
    except OSError:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with httpx2.AsyncClient(
        base_url=server,
        headers={"Authorization": credentials.header},
        verify=trusted_by_clients_of([server], ca),
        timeout=httpx2.Timeout(None, connect=5.0),
    ) as cluster:
        task_status.started(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}")
        await trio.serve_listeners(
            partial(serve_connection, handler=partial(_forward_request_to_cluster, cluster)), listeners
        )


async def _coalesce_chunks(body: AsyncIterator[Bytes]) -> AsyncIterator[bytes]:
    """Join small chunks into larger ones.

    The engine sends 32 KiB at a time, and each chunk costs both sides the same CPU time regardless of its size.
    """
    buffer = bytearray()
    async for piece in body:
        buffer += piece
        if len(buffer) >= _CHUNK_BYTES:
            yield bytes(buffer)
            buffer.clear()
    if buffer:
        yield bytes(buffer)


async def _forward_request_to_cluster(cluster: httpx2.AsyncClient, request: RegistryRequest) -> RegistryResponse:
    """Forward a request from the engine to the cluster, and return the response."""
    headers = {name: value for name, value in request.headers.items() if name in _FORWARDED_REQUEST_HEADERS}
    content = _coalesce_chunks(request.body) if request.method in ("POST", "PUT", "PATCH") else None
    try:
        answer = await cluster.request(
            request.method, request.path, params=request.query, headers=headers, content=content
        )
    except httpx2.TransportError as error:
        return error_response(404, "UNAVAILABLE", f"no response from {cluster.base_url}: {error}")
    returned = {name: value for name, value in answer.headers.items() if name in _FORWARDED_RESPONSE_HEADERS}
    length = answer.headers.get("content-length") if request.method == "HEAD" else str(len(answer.content))
    if length is not None and answer.status_code != 204:
        returned["content-length"] = length
    return RegistryResponse(status=answer.status_code, headers=returned, body=answer.content)

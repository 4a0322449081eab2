"""`Docker`, the entry point of the client for Docker's HTTP API."""

import os
import ssl
from types import TracebackType
from typing import Any, Self

from runtime.engine.docker_api.connection import PING, EngineConnection
from runtime.engine.docker_api.containers import DockerContainers
from runtime.engine.docker_api.events import DockerEvents
from runtime.engine.docker_api.images import DockerImages
from runtime.engine.docker_api.local_engine import find_local_socket_url
from runtime.engine.docker_api.networks import DockerNetworks
from runtime.engine.docker_api.volumes import DockerVolumes

_PING_TIMEOUT_S = 10.0
"""A generous timeout: on a busy machine, an engine takes a second or two to respond to a ping."""


class DockerSystem:
    """The system endpoints of the API, available as `docker.system`."""

    def __init__(self, connection: EngineConnection) -> None:
        self._connection = connection

    async def info(self) -> dict[str, Any]:
        """Return information about the engine and its machine.

        Calls GET /info.
        """
        return await self._connection.json(dict[str, Any], "GET", "/info")

    async def ping(self) -> str:
        """Ping the engine on a new connection. Returns its newest API version, "" if it sends none.

        Calls GET /_ping.
        """
        answer = await self._connection.request("GET", PING, timeout_s=_PING_TIMEOUT_S)
        return answer.header("Api-Version")


class Docker:
    """A client for the Docker engine (or Podman service) at `url`.

    `url` defaults to `$DOCKER_HOST`, then to the socket of this machine's engine. Nothing is sent before the first
    call. All calls raise DockerError, or its subclass DockerConnectionError (status 900) if there is no response.
    """

    def __init__(self, url: str | None = None, *, ssl_context: ssl.SSLContext | None = None) -> None:
        self.docker_host = url or os.environ.get("DOCKER_HOST") or find_local_socket_url()
        self._connection = EngineConnection(self.docker_host, ssl_context)
        self.containers = DockerContainers(self._connection)
        self.images = DockerImages(self._connection)
        self.volumes = DockerVolumes(self._connection)
        self.networks = DockerNetworks(self._connection)
        self.events = DockerEvents(self._connection)
        self.system = DockerSystem(self._connection)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def api(self) -> tuple[int, int]:
        """The version of the API in use, as negotiated so far."""
        return self._connection.api

    @property
    def is_podman(self) -> bool:
        """Whether the engine is Podman, judging by its latest response."""
        return self._connection.is_podman

    async def version(self) -> dict[str, Any]:
        """Return the versions of the engine and its components.

        Calls GET /version.
        """
        return await self._connection.json(dict[str, Any], "GET", "/version")

    async def auth(self, **credentials: str) -> dict[str, Any]:
        """Check registry credentials (username, password, serveraddress).

        Calls POST /auth.
        """
        return await self._connection.json(dict[str, Any], "POST", "/auth", json=credentials)

    async def close(self) -> None:
        """Close all connections. Containers keep running."""
        await self._connection.aclose()

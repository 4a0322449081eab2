"""The network endpoints of Docker's API, available as `docker.networks`."""

import builtins
from typing import Any
from urllib.parse import quote

from runtime.engine.docker_api.connection import EngineConnection
from runtime.engine.docker_api.responses import CreateResponse


class DockerNetworks:
    """The engine's networks."""

    def __init__(self, connection: EngineConnection) -> None:
        self._connection = connection

    async def list(self, *, filters: dict[str, Any] | None = None) -> builtins.list[dict[str, Any]]:
        """List networks.

        Calls GET /networks.
        """
        return await self._connection.json(
            builtins.list[dict[str, Any]], "GET", "/networks", params={"filters": filters}
        )

    async def create(self, config: dict[str, Any]) -> DockerNetwork:
        """Create a network.

        Calls POST /networks/create.
        """
        answer = await self._connection.json(CreateResponse, "POST", "/networks/create", json=config)
        return DockerNetwork(self._connection, answer.id)

    async def inspect(self, net_specs: str) -> dict[str, Any]:
        """Return all details of a network, by id or name.

        Calls GET /networks/{id}.
        """
        return await DockerNetwork(self._connection, net_specs).show()

    async def get(self, net_specs: str) -> DockerNetwork:
        """Fetch an existing network by id or name.

        Calls GET /networks/{id}.
        """
        answer = await self._connection.json(CreateResponse, "GET", f"/networks/{quote(net_specs, safe='')}")
        return DockerNetwork(self._connection, answer.id)


class DockerNetwork:
    """A handle for one network."""

    def __init__(self, connection: EngineConnection, id_: str) -> None:
        self._connection = connection
        self.id = id_
        self._path = f"/networks/{quote(id_, safe='')}"

    async def show(self) -> dict[str, Any]:
        """Return all details of the network.

        Calls GET /networks/{id}.
        """
        return await self._connection.json(dict[str, Any], "GET", self._path)

    async def delete(self) -> None:
        """Delete the network.

        Calls DELETE /networks/{id}.
        """
        await self._connection.request("DELETE", self._path)

    async def connect(self, config: dict[str, Any]) -> None:
        """Connect a container (`{"Container": id}`).

        Calls POST /networks/{id}/connect.
        """
        await self._connection.request("POST", f"{self._path}/connect", json=config)

    async def disconnect(self, config: dict[str, Any]) -> None:
        """Disconnect a container (`{"Container": id}`).

        Calls POST /networks/{id}/disconnect.
        """
        await self._connection.request("POST", f"{self._path}/disconnect", json=config)

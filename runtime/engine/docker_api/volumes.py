"""The volume endpoints of Docker's API, available as `docker.volumes`."""

from typing import Any
from urllib.parse import quote

from runtime.engine.docker_api.connection import EngineConnection
from runtime.engine.docker_api.responses import Volume


class DockerVolumes:
    """The engine's named volumes."""

    def __init__(self, connection: EngineConnection) -> None:
        self._connection = connection

    async def list(self, *, filters: dict[str, Any] | None = None) -> dict[str, Any]:
        """List volumes. The result has the keys `Volumes` and `Warnings`.

        Calls GET /volumes.
        """
        return await self._connection.json(dict[str, Any], "GET", "/volumes", params={"filters": filters})

    async def get(self, name: str) -> DockerVolume:
        """Fetch an existing volume by name.

        Calls GET /volumes/{name}.
        """
        volume = DockerVolume(self._connection, name)
        await volume.show()
        return volume

    async def create(self, config: dict[str, Any]) -> DockerVolume:
        """Create a volume, or return the existing one of this name.

        Calls POST /volumes/create.
        """
        answer = await self._connection.json(Volume, "POST", "/volumes/create", json=config)
        return DockerVolume(self._connection, answer.name)


class DockerVolume:
    """A handle for one volume."""

    def __init__(self, connection: EngineConnection, name: str) -> None:
        self._connection = connection
        self.name = name
        self._path = f"/volumes/{quote(name, safe='')}"

    async def show(self) -> dict[str, Any]:
        """Return all details of the volume.

        Calls GET /volumes/{name}.
        """
        return await self._connection.json(dict[str, Any], "GET", self._path)

    async def delete(self, *, force: bool = False) -> None:
        """Delete the volume and its data.

        Calls DELETE /volumes/{name}.
        """
        await self._connection.request("DELETE", self._path, params={"force": force})

"""Tag the images of a Docker engine, and push them to a registry."""

from collections.abc import Sequence

from runtime.engine.docker.errors import translate_docker_errors
from runtime.engine.docker_api import Docker, DockerError
from runtime.engine.docker_api.errors import DockerConnectionError
from runtime.engine.docker_api.responses import Image, decoded
from runtime.engine.errors import EngineUnavailable, ImageNotFound, ImagePullFailed
from runtime.engine.registry_login import RegistryLogin


class ImagePusher:
    """Tags and pushes the images of an engine."""

    def __init__(self, docker: Docker) -> None:
        self._docker = docker

    async def image_id(self, name: str) -> str:
        """Return the id of the named image. Raises ImageNotFound."""
        with translate_docker_errors({404: ImageNotFound}):
            return decoded(Image, await self._docker.images.inspect(name)).id

    async def tag(self, image: str, names: Sequence[str]) -> None:
        """Tag an image with each of `names`. Raises EngineError."""
        with translate_docker_errors({404: ImageNotFound}):
            for name in names:
                repository, _, tag = name.rpartition(":")
                await self._docker.images.tag(image, repository, tag=tag)

    async def untag(self, name: str) -> None:
        """Remove a tag, and also its image if that was the image's last tag. Raises EngineError."""
        with translate_docker_errors({404: ImageNotFound}):
            await self._docker.images.delete(name)

    async def push(self, name: str, login: RegistryLogin) -> None:
        """Push an image. Raises EngineError."""
        auth = {"username": login.username, "password": login.password, "serveraddress": login.place}
        try:
            async with self._docker.images.push(name, auth=auth) as documents:
                async for _ in documents:
                    continue
        except DockerConnectionError as error:
            raise EngineUnavailable(error.message) from error
        except DockerError as error:
            raise ImagePullFailed(f"cannot store {name}: {error.message}") from error

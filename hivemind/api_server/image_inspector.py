"""Reads the volumes and ports that an image declares, from this node's engine or else from the registry."""

from collections.abc import Callable
from contextlib import suppress

import structlog
import trio

from consensus.model.image import get_digest_from_reference, repository
from hivemind.api_server.image_resolver import INSPECT_TIMEOUT_S, REGISTRY_TIMEOUT_S
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.engine.image_metadata import ImageFacts, fetch_image_facts, parse_image_config
from runtime.engine.registry_client import RegistryError
from runtime.engine.registry_connection import open_registry
from runtime.engine.registry_login import RegistryLogins
from runtime.registry.blob_readers import BlobUnavailable
from runtime.registry.cluster_store import Content

log = structlog.get_logger()

_MAX_CACHE_ENTRIES = 256


class ImageInspector:
    """Looks up the configuration of an image. Implements `api.deps.InspectImage`.

    `name_on_engine` maps an image and a namespace to the image's name in the local container engine. `held` gives
    access to the images in the cluster's own registry.
    """

    def __init__(
        self,
        engine: Engine,
        logins: RegistryLogins,
        name_on_engine: Callable[[str, str], str],
        held: Content | None = None,
    ) -> None:
        self._held = held
        self._engine = engine
        self._logins = logins
        self._name_on_engine = name_on_engine
        # Cached, because Docker Hub counts each read as a pull. The key includes the namespace whose credentials gave
        # access.
        self._cache: dict[tuple[str, str], ImageFacts] = {}

    async def __call__(self, image: str, namespace: str) -> ImageFacts | None:
        with trio.move_on_after(INSPECT_TIMEOUT_S), suppress(EngineError):
            local = await self._engine.ensure_image(self._name_on_engine(image, namespace), policy="never")
            return ImageFacts(
                volumes=local.volumes,
                ports=local.ports,
                env=local.env,
                entrypoint=local.entrypoint,
                command=local.command,
            )
        key = image, namespace
        if (
            key not in self._cache
            and get_digest_from_reference(image)
            and (facts := await self._fetch_from_registry(image, namespace)) is not None
        ):
            self._cache[key] = facts
            if len(self._cache) > _MAX_CACHE_ENTRIES:
                del self._cache[next(iter(self._cache))]
        return self._cache.get(key)

    async def _fetch_from_registry(self, image: str, namespace: str) -> ImageFacts | None:
        host, _, path = repository(image).partition("/")
        try:
            with trio.fail_after(REGISTRY_TIMEOUT_S):
                content = self._held and await self._held.read_image_config(namespace, get_digest_from_reference(image))
                if content:
                    return parse_image_config(content)
                login = await self._logins.login_for(image, namespace)
                async with open_registry(host, login, self._engine) as registry:
                    return await fetch_image_facts(registry, path, get_digest_from_reference(image))
        except (RegistryError, BlobUnavailable, EngineError, trio.TooSlowError, ValueError) as error:
            log.warning("image_not_inspected", image=image, reason=str(error) or "the registry did not respond in time")
            return None

"""Looks up the digest of a tag in a registry, without using up the pull limit.

Docker Hub counts each GET of a manifest as a pull, and allows an address without an account 100 pulls in six hours. It
does not count HEAD requests. The engine's own look-up (GET /distribution/{name}/json) sends a GET.
"""

from __future__ import annotations

import anyio

from consensus.model.image import digest_in, repository
from runtime.engine.registry_access import open_registry
from runtime.engine.registry_client import RegistryError
from runtime.engine.registry_login import RegistryLogin

_TIMEOUT_S = 2.0
"""Short, for nodes that cannot reach the registry although their engine can, through a proxy."""


async def digest_of(image: str, login: RegistryLogin | None = None) -> str | None:
    """The current digest of the tag, or of the digest in the name, if the registry tells it; otherwise None.

    Callers then ask the engine, whose error they show.
    """
    host, _, path = repository(image).partition("/")
    tag = image.rpartition("/")[2].partition(":")[2] or "latest"
    try:
        with anyio.move_on_after(_TIMEOUT_S):
            async with open_registry(host, login) as registry:
                return await registry.resolve(path, digest_in(image) or tag)
    except RegistryError:
        return None
    return None

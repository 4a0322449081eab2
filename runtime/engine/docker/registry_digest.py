"""Look up the digest of a tag in a registry, without using up the pull limit.

Docker Hub counts each GET of a manifest as a pull, and allows an address without an account 100 pulls in six hours. It
does not count HEAD requests. The engine's own look-up (GET /distribution/{name}/json) sends a GET.
"""

import anyio

from consensus.model.image import get_digest_from_reference, repository
from runtime.engine.registry_client import RegistryError
from runtime.engine.registry_connection import open_registry
from runtime.engine.registry_login import RegistryLogin

_TIMEOUT_S = 2.0
"""A short timeout, because a node may be unable to reach a registry that its engine reaches through a proxy."""


async def fetch_registry_digest(image: str, login: RegistryLogin | None = None) -> str | None:
    """Return the image's current digest according to its registry, or None if the lookup fails.

    After a failure, callers ask the engine instead, and report the engine's error.
    """
    host, _, path = repository(image).partition("/")
    tag = image.rpartition("/")[2].partition(":")[2] or "latest"
    try:
        with anyio.move_on_after(_TIMEOUT_S):
            async with open_registry(host, login) as registry:
                return await registry.resolve(path, get_digest_from_reference(image) or tag)
    except RegistryError:
        return None
    return None

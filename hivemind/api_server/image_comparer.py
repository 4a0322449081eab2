"""Checks whether two digests in a repository resolve to the same image.

Images are compared by their IDs, which are the digests of their configurations.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary

import msgspec
import structlog
import trio

from consensus.model.image import repository
from hivemind.api_server.image_resolver import REGISTRY_TIMEOUT_S
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.engine.registry_client import Manifest, RegistryClient, RegistryError
from runtime.engine.registry_connection import open_registry
from runtime.engine.registry_login import RegistryLogins
from runtime.registry.blob_readers import BlobUnavailable

log = structlog.get_logger()

_MAX_CACHE_ENTRIES = 256
_Read = Callable[[str], Awaitable[Manifest]]


class ImageComparer:
    """Compares two digests of an image for the given architectures. Implements `api.deps.CompareImages`.

    `read_held` returns a manifest from the cluster's own registry by namespace and digest, or None.
    """

    def __init__(
        self, engine: Engine, logins: RegistryLogins, read_held: Callable[[str, str], Awaitable[bytes | None]]
    ) -> None:
        self._engine = engine
        self._logins = logins
        self._read_held = read_held
        # Cached, because Docker Hub counts each read as a pull. The key includes the namespace whose credentials gave
        # access.
        self._cache: dict[tuple[str, str], Manifest] = {}
        self._turns = WeakValueDictionary[str, trio.Lock]()
        """One lock per repository, so that a stack's services that share a tag fetch its manifests only once."""

    async def __call__(self, image: str, namespace: str, old: str, new: str, architectures: Collection[str]) -> bool:
        try:
            with trio.fail_after(REGISTRY_TIMEOUT_S):
                turn = self._turns.setdefault(repository(image), trio.Lock())
                async with turn, self._open_manifest_reader(image, namespace) as read:
                    for architecture in architectures:
                        if not await _are_images_identical(read, old, new, architecture):
                            return False
        except (RegistryError, BlobUnavailable, EngineError, trio.TooSlowError, ValueError) as error:
            log.warning("images_not_compared", image=image, reason=str(error) or "the registry did not respond in time")
            return False
        return bool(architectures)

    @asynccontextmanager
    async def _open_manifest_reader(self, image: str, namespace: str) -> AsyncIterator[_Read]:
        """Yield a function that returns the manifest for a digest. It connects to the registry only when necessary."""
        host, _, path = repository(image).partition("/")
        client: RegistryClient | None = None

        async def fetch(digest: str) -> Manifest:
            nonlocal client
            if (held := await self._read_held(namespace, digest)) is not None:
                return msgspec.json.decode(held, type=Manifest)
            if client is None:
                login = await self._logins.login_for(image, namespace)
                client = await stack.enter_async_context(open_registry(host, login, self._engine))
            return await client.fetch_manifest(path, digest)

        async def read(digest: str) -> Manifest:
            key = namespace, digest
            manifest = self._cache.pop(key) if key in self._cache else await fetch(digest)
            self._cache[key] = manifest
            if len(self._cache) > _MAX_CACHE_ENTRIES:
                del self._cache[next(iter(self._cache))]
            return manifest

        async with AsyncExitStack() as stack:
            yield read


async def _are_images_identical(read: _Read, old: str, new: str, architecture: str) -> bool:
    before, after = [_select_platform_digests(await read(digest), digest, architecture) for digest in (old, new)]
    if before == after:
        return bool(before)
    # Different manifests may still be the same image, with other annotations or layer compression. Compare the image
    # IDs.
    ids = [[(await read(digest)).config for digest in digests] for digests in (before, after)]
    old_ids, new_ids = ({config and config.digest for config in configs} for configs in ids)
    return old_ids == new_ids and None not in old_ids


def _select_platform_digests(manifest: Manifest, digest: str, architecture: str) -> set[str]:
    """Return the digests of the image manifests that a machine with this architecture may run.

    These are all variants for its architecture or, if there are none, all the Linux images.
    """
    if not manifest.manifests:
        return {digest}
    # Attestations have the operating system "unknown".
    platforms = [(each.digest, each.platform or {"os": "linux"}) for each in manifest.manifests]
    images = [(inner, platform.get("architecture")) for inner, platform in platforms if platform.get("os") == "linux"]
    return {inner for inner, own in images if own in (architecture, None)} or {inner for inner, _ in images}

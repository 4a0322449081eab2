"""Node-to-node RPC services that let users on any node list, pull and prune this node's images."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from msgspec import Struct

from runtime.container_access import EngineTrouble
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError, RegistryRefused
from runtime.engine.registry_login import RegistryLogin, normalize_registry_prefix
from runtime.images.garbage_collector import ImageCleaner
from runtime.images.image_pulls import ImagePuller, ImageRequest
from runtime.images.results import LoginRefused, NodeImage, PulledImage, PullUnderWay, RemovedImage
from runtime.peers.rpc import NOTHING, NodeRpc, Service


class PullRequest(Struct, frozen=True):
    """A request to pull the registry's current version of an image, with the credentials of `namespace`."""

    image: str
    namespace: str


class PruneRequest(Struct, frozen=True):
    """A request to remove all unneeded images, regardless of age.

    With `foreign`, this includes images that Hivemind did not pull.
    """

    foreign: bool
    dry_run: bool


LIST = Service("image.list", NOTHING, list[NodeImage])
PROGRESS = Service("image.progress", NOTHING, list[PullUnderWay])
PULL = Service("image.pull", PullRequest, PulledImage, timeout_s=3600.0)
ENSURE = Service("image.ensure", ImageRequest, NOTHING, timeout_s=3600.0)
"""Fetches an image as a container start would, so that the start cannot fail for lack of the image."""
FIND = Service("image.available", ImageRequest, bool, timeout_s=20.0)
"""Returns whether the node or the registry has an image."""
PRUNE = Service("image.prune", PruneRequest, list[RemovedImage], timeout_s=600.0)


@contextmanager
def _translate_engine_errors() -> Iterator[None]:
    try:
        yield
    except EngineError as error:
        raise EngineTrouble(str(error)) from error


class NodeImages:
    """The handlers of the image services for this node. All methods raise EngineTrouble.

    `plain` converts an image's name in the engine to its user-facing name.
    """

    def __init__(
        self, engine: Engine, pulls: ImagePuller, cleaner: ImageCleaner, plain: Callable[[str], str] = lambda name: name
    ) -> None:
        self._engine = engine
        self._pulls = pulls
        self._plain = plain
        self._cleaner = cleaner

    def register_handlers(self, nodes: NodeRpc) -> None:
        nodes.serve(LIST, self._list)
        nodes.serve(PROGRESS, self._list_pulls)
        nodes.serve(PULL, self._pull)
        nodes.serve(ENSURE, self._ensure_image)
        nodes.serve(FIND, self._is_image_available)
        nodes.serve(PRUNE, self._prune)

    async def _list(self, request: None) -> list[NodeImage]:
        with _translate_engine_errors():
            images = await self._cleaner.list_and_record_images()
        listed = []
        for image in images:
            record = self._cleaner.records.get(image.image_id)
            listed.append(
                NodeImage(
                    id=image.image_id,
                    names=[*dict.fromkeys(map(self._plain, image.names))],
                    digests=[*dict.fromkeys(map(self._plain, image.digests))],
                    size_bytes=image.size_bytes,
                    created_at_s=image.created_at_s,
                    containers=image.containers,
                    pulled=record is not None and record.is_hivemind_owned(image),
                    used_at_s=image.created_at_s if record is None else record.used_at_s,
                )
            )
        return listed

    async def _list_pulls(self, request: None) -> list[PullUnderWay]:
        return [
            PullUnderWay(image, progress.status, progress.current_bytes, progress.total_bytes)
            for image, progress in self._pulls.under_way.items()
        ]

    async def _pull(self, request: PullRequest) -> PulledImage:
        wanted = ImageRequest(request.image, request.namespace, "always", by_user=True)
        with _translate_engine_errors():
            found = await self._pulls.ensure(wanted, lambda _: None)
        return PulledImage(found.image_id, found.digest, found.pulled)

    async def _ensure_image(self, request: ImageRequest) -> None:
        with _translate_engine_errors():
            await self._pulls.ensure(request, lambda _: None)

    async def _is_image_available(self, request: ImageRequest) -> bool:
        with _translate_engine_errors():
            return await self._pulls.is_available(request)

    async def _prune(self, request: PruneRequest) -> list[RemovedImage]:
        with _translate_engine_errors():
            return await self._cleaner.remove(
                unused_s=0.0,
                want_bytes=0.0,
                foreign=request.foreign,
                reason="a user asked for it",
                recheck=True,
                dry_run=request.dry_run,
            )

    async def check_login(self, host: str, username: str, password: str) -> None:
        """Test registry credentials by logging in once. Raises LoginRefused."""
        place = normalize_registry_prefix(host)
        login = RegistryLogin(place=place, username=username, password=password, source="this request")
        with _translate_engine_errors():
            try:
                await self._engine.check_login(login)
            except RegistryRefused as error:
                raise LoginRefused(f"registry {place} rejects the credentials: {error}") from None

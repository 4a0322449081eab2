"""The images of this node, for users."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from consensus.model.container_access import EngineTrouble
from consensus.model.node_images import LoginRefused, NodeImage, PulledImage, PullUnderWay, RemovedImage
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError, RegistryRefused
from runtime.engine.registry_login import RegistryLogin, place_of
from runtime.images.cleaner import ImageCleaner
from runtime.tasks.image_pulls import ImagePulls, ImageRequest


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except EngineError as error:
        raise EngineTrouble(str(error)) from error


class NodeImages:
    """All methods raise EngineTrouble.

    `plain`: returns the name that users know for the engine's name of an image.
    """

    def __init__(
        self, engine: Engine, pulls: ImagePulls, cleaner: ImageCleaner, plain: Callable[[str], str] = lambda name: name
    ) -> None:
        self._engine = engine
        self._pulls = pulls
        self._plain = plain
        self._cleaner = cleaner

    async def all(self) -> list[NodeImage]:
        with _translated():
            images = await self._cleaner.all()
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
                    pulled=record is not None and record.owns(image),
                    used_at_s=image.created_at_s if record is None else record.used_at_s,
                )
            )
        return listed

    def under_way(self) -> list[PullUnderWay]:
        return [
            PullUnderWay(image, progress.status, progress.current_bytes, progress.total_bytes)
            for image, progress in self._pulls.under_way.items()
        ]

    async def pull(self, image: str, namespace: str) -> PulledImage:
        """Pull the image that the registry has now, with the logins of `namespace`."""
        with _translated():
            found = await self._pulls.ensure(ImageRequest(image, namespace, "always", by_user=True), lambda _: None)
        return PulledImage(found.image_id, found.digest, found.pulled)

    async def prune(self, *, foreign: bool, dry_run: bool) -> list[RemovedImage]:
        """Remove all images that nothing needs, whatever their age; with `foreign` also those of other programs."""
        with _translated():
            return await self._cleaner.remove(
                unused_s=0.0,
                want_bytes=0.0,
                foreign=foreign,
                reason="a user asked for it",
                recheck=True,
                dry_run=dry_run,
            )

    async def check_login(self, host: str, username: str, password: str) -> None:
        """Log in to a registry once. Raises LoginRefused."""
        place = place_of(host)
        login = RegistryLogin(place=place, username=username, password=password, source="this request")
        with _translated():
            try:
                await self._engine.check_login(login)
            except RegistryRefused as error:
                raise LoginRefused(f"registry {place} refuses the login: {error}") from None

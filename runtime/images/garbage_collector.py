"""Garbage-collect unused container images: after a maximum age, or earlier if the disk is getting full."""

import math
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import structlog
import trio
from msgspec import Struct

from consensus import clock
from consensus.model.image_pruning_settings import ImageSettings
from consensus.model.setting import read_settings_section
from consensus.replica.state_machine import StateMachine
from runtime.engine.base import HOLDER_IMAGE, Engine, ImageLayer, ImageRef, StoredImage
from runtime.engine.errors import EngineError, ImageInUse, ImageNotFound
from runtime.engine.image_storage_path import find_image_storage_directory
from runtime.engine.registry_login import RegistryLogins
from runtime.images.needed_images import NeededImages, find_needed_images, list_image_references
from runtime.images.results import RemovedImage
from runtime.images.shared_layers import LayerReferenceCounts
from runtime.images.usage_records import ImageRecords
from runtime.node.disks import DiskSpace, measure_disk
from runtime.node.image_space import compute_min_free_bytes, read_min_free

log = structlog.get_logger()

INTERVAL_S = 60.0
MIN_AGE_S = 300.0
"""Images pulled or used this recently are kept even on a full disk, because a container may be about to start."""
HYSTERESIS = 0.05
"""The fraction of the disk that is freed beyond `images.min_free`, so that the next pull does not fill it again."""
RECHECK_S = 3600.0
"""How long an image that was found to be needed is kept before it is checked again."""


class RemovedImageTotals(Struct):
    """The number and size of the images removed since the daemon started."""

    removed: int = 0
    freed_bytes: int = 0


class ImageCleaner:
    """The garbage collector for this node's images.

    It keeps the images that this node's tasks and the cluster's jobs use. A rollback may need the images of earlier app
    revisions, so those are kept if no registry has them. If a registry does have the image of a deploy that is retained
    for rollback, that image is removed only to free disk space.

    Args:
        folder: where the image records are stored.
        local: whether the engine runs on this machine, so that its disk can be measured.
        now_s: the wall clock.
        free_cache: shrinks the build cache to a number of bytes. The cache is pruned before any image.
    """

    def __init__(
        self,
        engine: Engine,
        logins: RegistryLogins,
        fsm: StateMachine,
        *,
        node_id: str,
        folder: Path,
        local: bool,
        now_s: Callable[[], float],
        caught_up: Callable[[], Awaitable[None]],
        free_cache: Callable[[int], Awaitable[None]] | None = None,
    ) -> None:
        self.records = ImageRecords(folder)
        self.counts = RemovedImageTotals()
        self._engine = engine
        self._logins = logins
        self._fsm = fsm
        self._node_id = node_id
        self._local = local
        self._now_s = now_s
        self._caught_up = caught_up
        self._free_cache = free_cache
        self._has_built = False
        self._root: Path | None = None
        self._one_at_a_time = trio.Lock()
        self._needed_until_s: dict[str, float] = {}

    @property
    def settings(self) -> ImageSettings:
        return read_settings_section(self._fsm.state.settings, ImageSettings)

    async def run(self) -> None:
        """Run until cancelled."""
        await self._caught_up()
        while True:
            try:
                await self.collect_garbage()
            except EngineError as error:
                log.info("images_not_cleaned", reason=str(error))
            await trio.sleep(INTERVAL_S)

    async def collect_garbage(self) -> None:
        """Run one garbage collection pass. Raises EngineError."""
        settings = self.settings
        if not settings.prune:
            await self.list_and_record_images()
            return
        await self._limit_build_cache(settings)
        missing = await self._measure_bytes_to_free()
        if missing and self._free_cache is not None:
            await self._free_cache(0)
            missing = await self._measure_bytes_to_free()
        await self.remove(
            unused_s=settings.max_unused_s,
            want_bytes=missing,
            foreign=settings.prune_foreign,
            reason="the disk gets full" if missing else f"unused for {settings.max_unused_s:g} s",
        )

    def on_build_finished(self) -> None:
        """Record that a build has finished, so that the next pass checks the size of the build cache."""
        self._has_built = True

    async def _limit_build_cache(self, settings: ImageSettings) -> None:
        if self._has_built and self._free_cache is not None and (disk := await self._measure_disk()) is not None:
            self._has_built = False
            try:
                await self._free_cache(int(settings.max_build_cache * disk.total))
            except EngineError:
                self._has_built = True
                raise

    async def free_space_after_failed_pull(self) -> bool:
        """Remove unused images after a pull has failed on a full disk. Returns whether there is more space now."""
        settings = self.settings
        if not settings.prune:
            return False
        removed = await self.remove(
            unused_s=math.inf,
            want_bytes=await self._measure_bytes_to_free() or math.inf,
            foreign=settings.prune_foreign,
            reason="a pull found the disk full",
            recheck=True,
        )
        return bool(removed)

    async def list_and_record_images(self) -> Sequence[StoredImage]:
        """Return all images on the engine, and update their records. Raises EngineError."""
        asked_at_s = self._now_s()
        images = await self._engine.list_images()
        await self.records.sync_with_engine_images(images, asked_at_s)
        return images

    async def remove(
        self,
        *,
        unused_s: float,
        want_bytes: float,
        foreign: bool,
        reason: str,
        recheck: bool = False,
        dry_run: bool = False,
    ) -> list[RemovedImage]:
        """Remove images unused for `unused_s`, and then more until `want_bytes` are freed, least recently used first.

        With `recheck`, images that were found to be needed within the last hour are evaluated again. With `dry_run`,
        nothing is removed. Raises EngineError.
        """
        async with self._one_at_a_time:
            images, now_s = await self.list_and_record_images(), clock.expiry_s(self._now_s())
            least_s = min(unused_s, MIN_AGE_S) if want_bytes else unused_s
            due = [
                image
                for image in self._list_unused_images(images, foreign=foreign)
                if now_s - self._get_last_used_s(image) >= least_s
                and (recheck or self._needed_until_s.get(image.image_id, 0.0) <= now_s)
            ]
            if not due:
                return []
            needs = await trio.to_thread.run_sync(find_needed_images, self._fsm.state, self._node_id)
            layers: LayerReferenceCounts | None = None
            removed: list[RemovedImage] = []
            freed = 0
            for image in due:
                if now_s - self._get_last_used_s(image) < unused_s and freed >= want_bytes:
                    break
                if freed >= want_bytes and not list_image_references(image).isdisjoint(needs.retained):
                    continue
                if await self._must_keep_image(image, needs):
                    self._needed_until_s[image.image_id] = now_s + RECHECK_S
                    continue
                if layers is None:
                    layers = LayerReferenceCounts({each.image_id: await self._fetch_layers(each) for each in images})
                if not (dry_run or await self._delete(image)):
                    continue
                self._needed_until_s.pop(image.image_id, None)
                own_bytes = layers.remove(image.image_id)
                freed += own_bytes
                removed.append(RemovedImage(image.image_id, list(image.names or image.digests), own_bytes))
        if removed and not dry_run:
            self.counts.removed += len(removed)
            self.counts.freed_bytes += freed
            names = [", ".join(image.names) or image.id for image in removed]
            log.info("images_removed", reason=reason, freed_bytes=freed, images=names)
        return removed

    def _list_unused_images(self, images: Sequence[StoredImage], *, foreign: bool) -> list[StoredImage]:
        """Return the removable images that have no containers, least recently used first."""
        unused = []
        for image in images:
            record = self.records.get(image.image_id)
            if image.containers or record is None or HOLDER_IMAGE in image.names:
                continue
            if foreign or record.is_hivemind_owned(image):
                unused.append(image)
        return sorted(unused, key=self._get_last_used_s)

    def _get_last_used_s(self, image: StoredImage) -> float:
        record = self.records.get(image.image_id)
        return self._now_s() if record is None else record.used_at_s + clock.get_steps().delay_s(record.used_at_s)

    async def _fetch_layers(self, image: StoredImage) -> Sequence[ImageLayer]:
        try:
            return await self._engine.image_layers(image.image_id)
        except ImageNotFound:
            return ()

    async def _must_keep_image(self, image: StoredImage, needs: NeededImages) -> bool:
        """Return whether the image is needed now, or may be needed later and could not be pulled again."""
        known = list_image_references(image)
        if not known.isdisjoint(needs.now):
            return True
        for name, namespace in [needs.again[each] for each in known if each in needs.again]:
            if not await self._is_in_registry(name, namespace):
                return True
        return False

    async def _is_in_registry(self, name: str, namespace: str) -> bool:
        try:
            login = await self._logins.login_for(name, namespace)
            return await self._engine.in_registry(name, login=login)
        except EngineError:
            return False

    async def _delete(self, image: StoredImage) -> bool:
        try:
            await self._engine.remove_image(image)
        except (ImageInUse, ImageNotFound) as error:
            log.debug("image_not_removed", image=image.image_id, reason=str(error))
            return False
        return True

    async def _measure_bytes_to_free(self) -> float:
        """Return how many bytes to free on the image disk; 0 if it has enough space or is on another machine."""
        disk = await self._measure_disk()
        return 0.0 if disk is None else compute_bytes_to_free(disk, read_min_free(self._fsm.state.settings))

    async def _measure_disk(self) -> DiskSpace | None:
        if not self._local:
            return None
        if self._root is None:
            self._root = find_image_storage_directory(await self._engine.info())
        try:
            return None if self._root is None else measure_disk(self._root)
        except OSError as error:
            log.debug("disk_not_measured", path=str(self._root), reason=str(error))
            return None

    # -- for pulls

    async def record_pull(self, image: ImageRef, namespace: str, name: str, *, login: bool) -> None:
        """Record that `namespace` pulled `image` from its registry under `name`."""
        await self.records.record_pull(image.image_id, namespace, name, self._now_s(), new=image.pulled, login=login)

    def must_ask(self, image: ImageRef, namespace: str, name: str) -> bool:
        """Return whether the registry must authorize `namespace` before its containers may use this cached image."""
        record = self.records.get(image.image_id)
        return record is not None and not record.is_usable_by_namespace(namespace, name)


def compute_bytes_to_free(disk: DiskSpace, min_free: float | None) -> float:
    """Return the bytes to free to reach the minimum plus `HYSTERESIS`, or 0 if the minimum is already free.

    `min_free` is None for the default, whose cap also applies to the hysteresis.
    """
    minimum = compute_min_free_bytes(disk, min_free)
    if disk.free >= minimum:
        return 0.0
    margin = HYSTERESIS * disk.total
    return minimum + (min(margin, minimum) if min_free is None else margin) - disk.free

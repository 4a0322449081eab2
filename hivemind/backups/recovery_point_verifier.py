"""Verifies a recovery point by reading back what disaster recovery needs: its data, images and WAL.

Everything is read from the backup repository, never from a node's disk or cache. A restore test with a download budget
reads only some objects, and the next test continues where it stopped. Objects are ordered by the hash of their names,
so the tests eventually read all of them, even as the newest point changes.
"""

import hashlib
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.database import ARCHIVE_PERIOD_S
from consensus.model.image_pin import iter_pinned_images
from consensus.model.namespace import qualify_name
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from consensus.model.stack_backup_contents import StackContents
from consensus.queries.backups.backup_images import list_external_images
from consensus.queries.backups.stack_backups import archives_wal
from consensus.store.state import State
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.image_blobs import ImageBlobReader
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_archive import RepositoryArchive
from runtime.databases.archive_verification import verify_archive
from runtime.databases.wal_catalog import Catalog, Chunk, Entry
from runtime.engine.errors import EngineError
from runtime.volumes.results import VolumeError

IsInRegistry = Callable[[str, str], Awaitable[bool]]
"""A function that checks whether an image is in its registry.

It takes the image, and the namespace whose credentials to use. Raises EngineError.
"""
CheckState = Callable[[Repository], Awaitable[None]]
"""A function that verifies the newest cluster state in a repository by reading it.

Raises RepositoryDamaged or StoreError.
"""
_POLL_S = 5.0
_REGISTRY_TIMEOUT_S = 60.0


class ObjectSelection(Struct, frozen=True):
    """The repository objects that one restore test reads.

    The next test continues at `cursor`, which is "" if this test reads all objects.
    """

    names: frozenset[str]
    size_bytes: int
    cursor: str = ""


def select_objects_within_budget(sizes: Mapping[str, int], cursor: str, limit_bytes: int | None) -> ObjectSelection:
    """Select the objects after `cursor` that fit into `limit_bytes`. At least one object is always selected."""
    if limit_bytes is None or sum(sizes.values()) <= limit_bytes or not sizes:
        return ObjectSelection(frozenset(sizes), sum(sizes.values()))
    names = {hashlib.sha256(name.encode()).hexdigest()[:16]: name for name in sizes}
    keys, chosen, size_bytes = sorted(names), list[str](), 0
    start = bisect_right(keys, cursor)
    for key in (*keys[start:], *keys[:start]):
        if chosen and size_bytes + sizes[names[key]] > limit_bytes:
            break
        chosen.append(key)
        size_bytes += sizes[names[key]]
    return ObjectSelection(frozenset(names[key] for key in chosen), size_bytes, chosen[-1])


class RecoveryPointVerifier:
    """Reads and verifies the repository objects of one recovery point.

    Methods raise RepositoryDamaged if something that a recovery needs is missing or corrupt, and StoreError.

    Attributes:
        sizes: the size of each object. Available once `list_and_check_objects` has returned.
    """

    def __init__(self, repository: Repository, point: RecoveryPoint) -> None:
        self.sizes: dict[str, int] = {}
        self._repository, self._point = repository, point
        self._images = ImageBlobReader(repository)
        self._data: Collection[str] = ()
        self._wal: list[tuple[VolumeEntry, RepositoryArchive, list[Entry]]] = []

    async def list_and_check_objects(self, state: State) -> None:
        """List the objects, and check that the point's data exists."""
        repository, point = self._repository, self._point
        await repository.check_point(point)
        self._data = await repository.list_objects(point)
        self.sizes = dict(self._data)
        for digest in sorted(point.image_blobs):
            with self._add_image_name_to_errors(digest):
                self.sizes[digest] = await self._images.measure(digest)
        for volume in point.volumes:
            is_archived = volume.app and archives_wal(state, qualify_name(point.name, volume.name))
            if is_archived and volume.consistency == "snapshot" and point.incarnation == repository.incarnation:
                archive = RepositoryArchive(repository, point.name, volume.name, [point.incarnation])
                is_running = any(each.serving for each in state.list_app_tasks(qualify_name(point.name, volume.app)))
                chunks = await _wait_for_wal(archive, volume.name) if is_running else await _list_wal_chunks(archive)
                # A database can also be restored from the WAL of the clusters from which this one was restored.
                if state.cluster is not None and (earlier := state.cluster.earlier_ids):
                    archive = RepositoryArchive(repository, point.name, volume.name, [*earlier, point.incarnation])
                    chunks = await _list_wal_chunks(archive)
                sizes = await archive.measure_object_sizes()
                self._wal.append((volume, archive, [*sizes]))
                self.sizes |= {each.name: sizes[each] for each in chunks if each in sizes}

    async def verify_volume_data(self, names: Collection[str]) -> None:
        """Read and verify the objects in `names` that hold the point's volume data."""
        await self._repository.verify_objects(self._point, [each for each in self._data if each in names])

    async def verify_host_paths_and_project(self) -> None:
        """Read and verify the host paths and the Compose project, which a restore test never restores."""
        point = replace(self._point, volumes=tuple(each for each in self._point.volumes if each.host_path))
        if point.snapshots:
            await self._repository.verify_objects(point, list(await self._repository.list_objects(point)))

    async def verify_images_and_wal(self, names: Collection[str]) -> None:
        """Read and verify the objects in `names` that a restore into a running cluster would not read.

        These are the images and the WAL.
        """
        await self._repository.check_restic_only_objects(self._point)
        await self._verify_image_blobs(self._point.image_blobs.intersection(names))
        for volume, archive, entries in self._wal:
            skipped = [each for each in entries if isinstance(each, Chunk) and each.name not in names]
            # A database that was stopped during the backup has no base backup in this point, which is not a loss.
            catalog = await archive.read_catalog()
            is_base = any(self._point.id in catalog.map_bases_to_backups(each).values() for each in catalog.histories)
            try:
                await verify_archive(
                    archive,
                    line=volume.line if is_base else None,
                    check_backup=_skip_base_backup_check,
                    archiver=None,
                    skipped=skipped,
                )
            except VolumeError as error:
                raise RepositoryDamaged(f"volume {volume.name}: {error}") from error

    async def _verify_image_blobs(self, digests: Collection[str]) -> None:
        """Verify image blobs. Continue after finding damage, so that the next backup replaces all damaged blobs."""
        failures = []
        for digest in sorted(digests):
            try:
                with self._add_image_name_to_errors(digest):
                    await self._images.check(digest)
            except RepositoryDamaged as error:
                failures.append(error)
        if failures:
            raise failures[0]

    @contextmanager
    def _add_image_name_to_errors(self, digest: str) -> Iterator[None]:
        try:
            yield
        except RepositoryDamaged as error:
            names = (each.name for each in self._point.images if not isinstance(each, str) and digest in each.blobs)
            raise RepositoryDamaged(f"image {next(names, 'of the stack').partition('@')[0]}: {error}") from error


async def _skip_base_backup_check(_point: str) -> None:
    """Skip verifying a base backup. Each base backup is a recovery point, and has its own test."""


async def _list_wal_chunks(archive: RepositoryArchive) -> set[Chunk]:
    """Return the WAL chunks that follow a base backup."""

    def list_replayed(catalog: Catalog) -> set[Chunk]:
        return {chunk for each in catalog.histories for chain in catalog.list_chains(each) for chunk, _ in chain.chunks}

    return await trio.to_thread.run_sync(list_replayed, await archive.read_catalog())


async def _wait_for_wal(archive: RepositoryArchive, volume: str) -> set[Chunk]:
    """Wait for the archive to have WAL that follows a base backup, and return those chunks.

    A running server uploads its first WAL shortly after its first backup. Raises RepositoryDamaged on a timeout.
    """
    deadline_s = trio.current_time() + 3 * ARCHIVE_PERIOD_S
    while not (chunks := await _list_wal_chunks(archive)):
        if trio.current_time() >= deadline_s:
            raise RepositoryDamaged(f"volume {volume}: the repository has no WAL that follows a backup of it")
        await trio.sleep(_POLL_S)
    return chunks


async def check_registry_images(
    point: RecoveryPoint, contents: StackContents, is_in_registry: IsInRegistry
) -> list[str]:
    """Check that the images that the recovery point does not store are still in their registries.

    Returns a message for each image that cannot be confirmed. Raises RepositoryDamaged if a registry no longer has an
    image.
    """
    doubts, stored = [], {each.name for each in point.images_outside_cluster_registry}
    for image in (each for each in list_external_images(contents) if each not in stored):
        if all(spec.pull_policy == "never" for spec in contents.workloads if image in iter_pinned_images(spec)):
            doubts.append(f"image {image} is not in the recovery point, and is never pulled")
            continue
        try:
            with trio.fail_after(_REGISTRY_TIMEOUT_S):
                is_found = await is_in_registry(image, point.name)
        except (EngineError, trio.TooSlowError) as error:
            reason = str(error) or "no response"
            doubts.append(f"image {image} is not in the recovery point, and its registry cannot be asked: {reason}")
        else:
            if not is_found:
                raise RepositoryDamaged(f"image {image} is neither in the recovery point nor in its registry")
    return doubts

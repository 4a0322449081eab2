"""Backs up images from this node's container engine to the backup repository, and loads them back.

Images are taken from the engine because a registry may have deleted an image that is still running, and some images are
in no registry.
"""

import io
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from pathlib import Path

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.architecture import normalize_architecture
from consensus.model.image import get_digest_from_reference, repository
from consensus.model.node import NodeFacts
from consensus.model.recovery_point import RecoveryPoint, SavedImage
from consensus.queries.backups.backup_images import advise_on_missing_restore_image
from consensus.queries.backups.restores import find_newest_restore, find_restore_in_progress
from consensus.queries.namespace_ownership import belongs_to_current_owner
from consensus.store.state import State
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_opener import RepositoryOpener
from runtime.container_access import EngineTrouble
from runtime.engine.base import Engine, ImageRef, PullProgress
from runtime.engine.errors import EngineError, ImageNotFound, ImagePullFailed
from runtime.engine.registry_client import MAX_DOCUMENT_BYTES, RegistryError
from runtime.engine.registry_connection import open_registry
from runtime.engine.registry_login import RegistryLogins
from runtime.images.image_pulls import ImagePuller, ImageRequest, Listener
from runtime.images.needed_images import normalize_reference
from runtime.images.usage_records import ImageRecords
from runtime.peers.rpc import NodeRpc, Service
from runtime.stores.retries import limit_retries_to_seconds
from runtime.stores.store import StoreError
from runtime.volumes.archives.archive import ArchiveError
lazy from runtime.backups.image_archives import (
    LayersMissing,
    build_docker_load_archive,
    list_layer_digests,
    store_image_archive_as_blobs,
    store_layer,
)
lazy from runtime.backups.repository.image_blobs import BlobFolder, ImageBlobReader

_STALL_S = 900.0
"""The maximum pause while reading an image archive. An engine packs a large image before it sends the first byte."""
_PULL_S = 600.0
_DOWNLOAD_S = 3600.0
_MISS_S = 60.0
"""How long a failed search for an image in the repository is cached.

Without the cache, a task's first retries would repeat the search within fractions of a second.
"""


class ImageBackupRequest(Struct, frozen=True):
    """A request to back up an image. `known` lists intact images of that name from the stack's earlier backups."""

    image: ImageRequest
    known: tuple[SavedImage, ...] = ()


class ImageBackupResult(Struct, frozen=True):
    """The result of backing up an image.

    `image` is None if the node does not have it. `has_images` is False for an engine that runs plain processes.
    """

    image: SavedImage | None = None
    has_images: bool = True


STORE_IMAGE = Service("backup.store_image", ImageBackupRequest, ImageBackupResult, timeout_s=24 * 3600.0)


class EngineImageDeps(Struct, frozen=True, kw_only=True):
    """The dependencies of `ImageSaver` and `ImageLoader`.

    `load` is `EngineImages.load`, or None if the engine has no images. `scratch` is a directory on disk for temporary
    files.
    """

    get_state: Callable[[], State]
    facts: NodeFacts
    engine: Engine
    load: Callable[[AsyncIterator[bytes], str, str], Awaitable[None]] | None
    pulls: ImagePuller
    records: ImageRecords
    logins: RegistryLogins
    repositories: RepositoryOpener
    scratch: Path


class ImageSaver:
    def __init__(self, deps: EngineImageDeps, nodes: NodeRpc) -> None:
        self._deps = deps
        self._one_at_a_time = trio.Lock()
        nodes.serve(STORE_IMAGE, self.store)

    async def store(self, request: ImageBackupRequest) -> ImageBackupResult:
        """Back up an image, unless the repository already has it. Raises EngineTrouble."""
        deps, wanted = self._deps, request.image
        if deps.load is None:
            return ImageBackupResult(has_images=False)
        try:
            try:
                with trio.fail_after(_PULL_S):
                    found = await deps.pulls.ensure(wanted, lambda _: None, only_local=wanted.policy == "never")
            except ImageNotFound:
                if wanted.policy == "never":
                    return ImageBackupResult()
                raise
            saved = next((each for each in request.known if each.image_id == found.image_id), None)
            return ImageBackupResult(saved or await self._upload_engine_image(wanted, found))
        except trio.TooSlowError:
            raise EngineTrouble("the engine or the registry did not respond in time") from None
        except (EngineError, StoreError, ArchiveError, OSError) as error:
            raise EngineTrouble(str(error)) from error

    async def _upload_engine_image(self, request: ImageRequest, found: ImageRef) -> SavedImage:
        deps = self._deps
        # The containerd store reports no architecture for an image that it cannot export.
        found = replace(found, architecture=found.architecture or normalize_architecture(deps.facts.architecture))
        # Upload one image at a time, because stacks share layers and each upload uses memory.
        async with self._one_at_a_time:
            folder = await BlobFolder.open(deps.repositories.open())
            try:
                async with (
                    deps.engine.export_image(found.image_id) as pieces,
                    aclosing(_fail_on_stall(pieces)) as archive,
                ):
                    blobs = await store_image_archive_as_blobs(folder, archive)
            except LayersMissing as error:
                try:
                    blobs = await self._copy_from_registry(folder, request, found)
                except RegistryError as failure:
                    raise ArchiveError(f"{error}, and its registry {failure}") from failure
        record = deps.records.get(found.image_id)
        return SavedImage(
            name=request.image,
            blobs=tuple(digest for digest, _ in blobs),
            sizes=tuple(size for _, size in blobs),
            architecture=found.architecture,
            image_id=found.image_id,
            is_private=record is not None and record.login,
        )

    async def _copy_from_registry(
        self, folder: BlobFolder, request: ImageRequest, found: ImageRef
    ) -> list[tuple[str, int]]:
        """Copy an image from its registry to the repository.

        Return the (digest, size) of its configuration and of each layer.

        Raises ArchiveError, StoreError and RegistryError.
        """
        deps, (host, _, path) = self._deps, repository(request.image).partition("/")
        if not (digest := get_digest_from_reference(request.image) or found.digest):
            raise RegistryError("is unknown")
        login = await deps.logins.login_for(request.image, request.namespace)
        async with open_registry(host, login, deps.engine) as registry:
            with trio.fail_after(_PULL_S):
                manifest = await registry.fetch_manifest(path, digest)
                for each in manifest.manifests or ():
                    if (each.platform or {}).get("architecture") == found.architecture:
                        manifest = await registry.fetch_manifest(path, each.digest)
                        break
                if manifest.config is None:
                    raise RegistryError(f"has no image for {found.architecture}")
                config = await registry.fetch_blob(path, manifest.config, max_bytes=MAX_DOCUMENT_BYTES)
            layers = []
            for layer in manifest.layers or ():
                with tempfile.TemporaryFile(dir=deps.scratch) as file:
                    with trio.fail_after(_DOWNLOAD_S):
                        await registry.stream_blob(path, layer, trio.wrap_file(file).write)
                    file.seek(0)
                    layers.append(await store_layer(folder, file))
        if [digest for digest, _ in layers] != list_layer_digests(config):
            raise RegistryError("sent layers that do not match the image")
        return [await store_layer(folder, io.BytesIO(config)), *layers]


class ImageLoader:
    """Loads images from backups when they cannot be pulled. Implements `runtime.images.image_pulls.ImageBackups`.

    A namespace can get only the images of its own recovery points, and of the point that is being restored into it.
    """

    def __init__(self, deps: EngineImageDeps) -> None:
        self._deps = deps
        self._misses: dict[tuple[str, str, object], tuple[float, str]] = {}

    def advise_on_missing_image(self, namespace: str) -> str:
        return advise_on_missing_restore_image(self._deps.get_state(), namespace)

    def is_restoring(self, namespace: str) -> bool:
        return find_restore_in_progress(self._deps.get_state(), namespace) is not None

    async def load(self, request: ImageRequest, name: str, on_progress: Listener, *, is_present: bool) -> bool | None:
        state, now_s = self._deps.get_state(), trio.current_time()
        row = find_newest_restore(state, request.namespace)
        key = request.namespace, request.image, row and (row.id, row.created_at_s)
        self._misses = {key: miss for key, miss in self._misses.items() if miss[0] > now_s}
        if key not in self._misses:
            try:
                # Otherwise an unreachable repository would hide the registry's error for minutes.
                with limit_retries_to_seconds():
                    found = await self._find_saved_image(state, request)
                if found is not None:
                    if not is_present:
                        await self._load_into_engine(*found, name, on_progress)
                    return found[1].is_private
                problem = ""
            except (StoreError, EngineError) as error:
                problem = f"it cannot be loaded from the backup either: {error}"
            self._misses[key] = trio.current_time() + _MISS_S, problem
        if problem := self._misses[key][1]:
            raise ImagePullFailed(problem)
        return None

    async def _find_saved_image(self, state: State, request: ImageRequest) -> tuple[Repository, SavedImage] | None:
        deps, stack = self._deps, request.namespace
        if deps.load is None:
            return None
        row = find_newest_restore(state, stack) if stack in state.clones else find_restore_in_progress(state, stack)
        if row is not None and row.source.point and (row.source.access or state.backup_policy):
            source, opened = row.source, deps.repositories.open(row.source.access)
            points = (await opened.list_points(source.stack, source.incarnation)).points
            if image := self._choose_runnable_image(
                [each for each in points if each.id == source.point], request.image
            ):
                return opened, image
        if state.backup_policy is None:
            return None
        opened = deps.repositories.open()
        listing = await opened.list_points(stack)
        points = [each for each in listing.points if belongs_to_current_owner(state, stack, each.provenance)]
        return None if (image := self._choose_runnable_image(points, request.image)) is None else (opened, image)

    def _choose_runnable_image(self, points: list[RecoveryPoint], name: str) -> SavedImage | None:
        images = (
            each
            for point in points
            for each in point.images_outside_cluster_registry
            if normalize_reference(each.name) == normalize_reference(name)
        )
        return next((each for each in images if self._deps.facts.runs(each.architecture)), None)

    async def _load_into_engine(self, opened: Repository, image: SavedImage, name: str, on_progress: Listener) -> None:
        load, failures = self._deps.load, list[StoreError]()
        assert load is not None

        async def send() -> AsyncGenerator[bytes]:
            progress = PullProgress(status="Downloading", current_bytes=0, total_bytes=sum(image.sizes))
            try:
                async with aclosing(build_docker_load_archive(ImageBlobReader(opened), image)) as pieces:
                    async for piece in pieces:
                        sent_bytes = min(progress.total_bytes, progress.current_bytes + len(piece))
                        on_progress(progress := replace(progress, current_bytes=sent_bytes))
                        yield piece
            except StoreError as error:
                # The engine then rejects the truncated archive, without knowing the cause.
                failures.append(error)

        try:
            async with aclosing(send()) as archive:
                await load(archive, image.blobs[0], name)
        except EngineError:
            if not failures:
                raise
        if failures:
            raise failures[0]


async def _fail_on_stall(pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    """Pass the chunks through, raising trio.TooSlowError if the stream stalls."""
    while True:
        with trio.fail_after(_STALL_S):
            piece = await anext(pieces, None)
        if piece is None:
            return
        yield piece

"""Copies the cluster's own images to and from a backup repository. Each blob is stored once, under its digest."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence

import structlog
import trio

from consensus.commands import Holders, ReportImageHolders
from consensus.model.cluster_image import ImageVersion
from consensus.replica.attempts import insist
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.names import IMAGES, name_blob
from runtime.backups.repository.repository import Repository
from runtime.registry.blobs import DIGEST, BlobError, WrongDigest
from runtime.registry.collection import is_orphaned
from runtime.registry.content import Content
from runtime.registry.reading import BlobUnavailable
from runtime.volumes.backups.store import StoreError

log = structlog.get_logger()


async def list_blobs(repository: Repository, incarnation: str | None = None) -> set[str]:
    """Return the digests that an incarnation has stored, by default the repository's own. Raises StoreError."""
    stored = await repository.open_folder(IMAGES, incarnation=incarnation).stored()
    return set(filter(DIGEST.fullmatch, (each.name.replace("-", ":") for each in stored)))


async def locate_blobs(repository: Repository) -> dict[str, list[str]]:
    """Return the incarnations that have each blob. Raises StoreError."""
    places: dict[str, list[str]] = {}
    for incarnation in await repository.list_incarnations():
        for digest in await list_blobs(repository, incarnation):
            places.setdefault(digest, []).append(incarnation)
    return places


async def store_images(repository: Repository, content: Content, versions: Iterable[ImageVersion]) -> None:
    """Upload the blobs that the repository lacks. An unreadable image does not stop the others. Raises StoreError."""
    versions = list(versions)
    # A backup and the upload after a deploy may want the same blob at the same time.
    async with content.backup_lock:
        stored, problems = await list_blobs(repository) if versions else set(), []
        for version in versions:
            try:
                for digest in [each for each in version.blobs if each not in stored]:
                    async with content.open_from(digest, 0, version.holders) as blob:
                        folder = repository.open_folder(IMAGES, expected_bytes=blob.size)
                        await folder.write(name_blob(digest), _verify(blob.pieces, digest))
                    stored.add(digest)
            except (BlobError, BlobUnavailable, OSError) as error:
                problems.append(f"image {version.digest[:19]} cannot be read: {error}")
    if problems:
        raise StoreError(problems[0])


async def _verify(pieces: AsyncIterator[bytes], digest: str) -> AsyncIterator[bytes]:
    """A blob is never uploaded again, so one that is damaged on its node must not be stored."""
    checksum = hashlib.sha256()
    async for piece in pieces:
        await trio.to_thread.run_sync(checksum.update, piece)
        yield piece
    if f"sha256:{checksum.hexdigest()}" != digest:
        raise BlobError(f"blob {digest} is damaged")


async def load_images(repository: Repository, content: Content, versions: Iterable[ImageVersion]) -> None:
    """Download the blobs that this node lacks, from any incarnation, and verify their digests. Raises StoreError."""
    try:
        digests = sorted({digest for version in versions for digest in version.blobs})
        missing = [each for each in digests if await trio.to_thread.run_sync(content.blobs.keep, each) is None]
        places = await locate_blobs(repository) if missing else {}
        for digest in missing:
            async with content.restore_lock:
                if await trio.to_thread.run_sync(content.blobs.size, digest) is None:
                    await _load_blob(repository, content, digest, places.get(digest, []))
    except (BlobError, OSError) as error:
        raise StoreError(f"an image cannot be stored on this node: {error}") from error


async def _load_blob(repository: Repository, content: Content, digest: str, incarnations: Iterable[str]) -> None:
    problem = "it is missing"
    for incarnation in incarnations:
        try:
            async with repository.open_folder(IMAGES, incarnation=incarnation).read(name_blob(digest)) as pieces:
                await content.receive(pieces, digest)
        except (RepositoryDamaged, WrongDigest) as error:
            problem = str(error)
        else:
            return
    raise RepositoryDamaged(f"image blob {digest} cannot be read from {repository.location}: {problem}")


async def reload_images(
    fsm: StateMachine,
    proposer: Proposer,
    node_id: str,
    keys: Iterable[str],
    load: Callable[[Sequence[ImageVersion]], Awaitable[None]],
) -> bool:
    """Make this node the holder of those images among `keys` that have none. Returns whether all could be loaded."""
    state, is_complete = fsm.state, True
    lost = [(key, each) for key in keys for each in state.cluster_images[key].versions if is_orphaned(state, each)]
    # The current versions come first, because apps wait for them.
    for key, version in sorted(lost, key=lambda pair: pair[1].replaced_at_s):
        try:
            await load([version])
        except StoreError as error:
            # `image held` keeps showing it as lost.
            log.warning("image_not_restored", image=key, digest=version.digest, reason=str(error))
            is_complete = False
        else:
            await insist(proposer, ReportImageHolders([Holders(key, version.digest, [node_id])]))
    return is_complete


async def prune_images(repository: Repository, content: Content, is_needed: Callable[[str], bool]) -> None:
    """Delete this incarnation's unneeded blobs, and the remains of interrupted uploads. Raises StoreError."""
    folder = repository.open_folder(IMAGES)
    async with content.backup_lock:
        await folder.remove_many([name_blob(each) for each in await list_blobs(repository) if not is_needed(each)])
        await folder.clear((), lambda _name: True)

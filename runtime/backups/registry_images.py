"""Copies images from the cluster's own registry to and from a backup repository.

Each blob is stored once, under its digest.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing

import structlog
import trio

from consensus.commands import Holders, ReportImageHolders
from consensus.model.cluster_image import ImageVersion
from consensus.queries.volumes.copy_records import is_member
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backups.repository.image_blobs import BlobFolder, ImageBlobReader
from runtime.backups.repository.repository import Repository
from runtime.registry.blob_readers import BlobUnavailable
from runtime.registry.cluster_store import Content
from runtime.registry.digests import BlobError
from runtime.registry.maintenance_plan import is_unavailable
from runtime.stores.store import StoreError

log = structlog.get_logger()


async def upload_image_blobs(repository: Repository, content: Content, versions: Iterable[ImageVersion]) -> None:
    """Upload the blobs that are missing or damaged. Raises StoreError.

    An unreadable image does not prevent the others from being uploaded.
    """
    versions, problems = list(versions), []
    # A backup and the upload after a deploy may need the same blob at the same time. The lock also excludes a
    # concurrent prune.
    async with content.backup_lock:
        if not versions:
            return
        folder = await BlobFolder.open(repository)
        for version in versions:
            try:
                for digest in version.blobs:
                    if not await folder.can_reuse(digest):
                        async with content.open_blob_from_holders(digest, 0, version.holders) as blob:
                            await folder.write_with_digest(blob.pieces, digest, blob.size)
            except (BlobError, BlobUnavailable, OSError) as error:
                problems.append(f"image {version.digest[:19]} cannot be read: {error}")
    if problems:
        raise StoreError(problems[0])


async def download_image_blobs(repository: Repository, content: Content, versions: Iterable[ImageVersion]) -> None:
    """Download the blobs that this node lacks, and verify their digests. Raises StoreError.

    Blobs that earlier clusters wrote to the repository are used too.
    """
    try:
        digests, blobs = (
            sorted({digest for version in versions for digest in version.blobs}),
            ImageBlobReader(repository),
        )
        for digest in [each for each in digests if await trio.to_thread.run_sync(content.blobs.keep, each) is None]:
            async with content.restore_lock:
                if await trio.to_thread.run_sync(content.blobs.size, digest) is None:
                    async with aclosing(blobs.read(digest)) as pieces:
                        await content.receive(pieces, digest)
    except (BlobError, OSError) as error:
        raise StoreError(f"an image cannot be stored on this node: {error}") from error


async def restore_lost_images(
    fsm: StateMachine,
    proposer: Proposer,
    node_id: str,
    keys: Iterable[str],
    load: Callable[[Sequence[ImageVersion]], Awaitable[None]],
) -> bool:
    """Restore to this node those images in `keys` whose nodes are all lost or removed. Return whether all loaded."""
    state, is_complete = fsm.state, True
    lost = [(key, each) for key in keys for each in state.cluster_images[key].versions if is_unavailable(state, each)]
    # The current versions come first, because apps wait for them.
    for key, version in sorted(lost, key=lambda pair: pair[1].replaced_at_s):
        try:
            await load([version])
        except StoreError as error:
            # The command `image held` keeps showing the image as lost.
            log.warning("image_not_restored", image=key, digest=version.digest, reason=str(error))
            is_complete = False
        else:
            # A lost node may return with its copy.
            holders = sorted({node_id, *(each for each in version.holders if is_member(state, each))})
            await retry_until_committed(proposer, ReportImageHolders([Holders(key, version.digest, holders)]))
    return is_complete


async def prune_image_blobs(repository: Repository, content: Content, is_needed: Callable[[str], bool]) -> None:
    """Delete this cluster's unneeded blobs, and the leftovers of interrupted uploads. Raises StoreError."""
    async with content.backup_lock:
        await (await BlobFolder.open(repository)).prune(is_needed)

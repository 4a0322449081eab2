"""Cluster-wide storage for the registry: reads blobs from any node, and stores new images on two nodes."""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.commands import PushImage
from consensus.log.errors import ConsensusError
from consensus.log.feature_levels import BUILD_AFFINITY
from consensus.model.cluster_image import CONTEXT_LABEL, ImageVersion, make_cluster_image_key
from consensus.model.image import pinned
from consensus.model.request_origin import Origin
from consensus.outcomes import Refusal
from consensus.replica.proposer import UserCommandProposer
from consensus.replica.state_machine import StateMachine
from runtime.container_access import GatewayError
from runtime.node.image_space import read_min_free
from runtime.peers.rpc import NOTHING, NodeRpc, Service
from runtime.registry.blob_locations import BlobHolders
from runtime.registry.blob_readers import (
    READ_SMALL,
    SMALL_BYTES,
    BlobUnavailable,
    LocalFileChunks,
    OpenBlob,
    RemoteBlob,
    SingleChunkIterator,
)
from runtime.registry.blob_store import BlobStore
from runtime.registry.blob_upload import WRITE_SERVICE, IncomingBlob, write_chunks_to_upload
from runtime.registry.digests import DIGEST, BlobError
from runtime.registry.maintenance_plan import (
    COPIES,
    is_ready,
    list_blob_sources,
    rendezvous_order,
    strip_tag_from_image_key,
)
from runtime.registry.manifests import (
    MAX_BYTES,
    Descriptor,
    Manifest,
    ManifestInvalid,
    parse_image_config,
    parse_manifest,
)

HOLD_TIMEOUT_S = 3600.0
PARALLEL_FETCHES = 3
MAX_CACHED_SIZES = 10_000
"""Maximum number of cached blob sizes."""
BLOB_GRANT_TTL_S = 86400.0
"""How long a namespace may use a blob that it uploaded or looked up, before an image refers to it. A push over a slow
link can take hours.
"""


class StoreBlobsRequest(Struct, frozen=True):
    """Asks a node to store `digests`. Blobs that no image refers to yet are fetched from the node `source`."""

    digests: list[str]
    source: str


HOLD = Service("registry.hold", StoreBlobsRequest, NOTHING, HOLD_TIMEOUT_S)


class ImageRefused(Exception):
    """The image cannot be stored. The message gives the reason."""


class NotStoredTwice(Exception):
    """Too few nodes stored the image. The message gives the reason."""


class _BlobGrant(Struct, frozen=True):
    """A namespace's temporary permission to use a blob that none of its images refers to.

    `holders` are the nodes that had the blob when the permission was granted.
    """

    since_s: float
    holders: frozenset[str]


class _ImageContents(Struct, frozen=True):
    """An image's blob sizes by digest, and the architectures and build fingerprint from its configurations."""

    blobs: dict[str, int]
    architectures: set[str]
    made_from: str


class Content:
    """Reads and stores the cluster's images on behalf of this node.

    A namespace may read the blobs that its images refer to, and blobs that it recently uploaded to this node or looked
    up with `size`. A namespace cannot see the blobs of other namespaces, even if this node stores them.

    The two locks prevent a blob from being copied twice concurrently to or from a backup repository.
    """

    def __init__(
        self,
        *,
        folder: Path,
        fsm: StateMachine,
        proposer: UserCommandProposer,
        nodes: NodeRpc,
        now_s: Callable[[], float] = clock.now_s,
    ) -> None:
        self.blobs = BlobStore(folder, lambda: read_min_free(fsm.state.settings))
        self.backup_lock, self.restore_lock = trio.Lock(), trio.Lock()
        self._node_id = nodes.node_id
        self._fsm = fsm
        self._proposer = proposer
        self._nodes = nodes
        nodes.serve(HOLD, lambda request: self.hold(request.digests, request.source))
        self._now_s = now_s
        self._allowed: dict[tuple[str, str], _BlobGrant] = {}
        self._sizes: dict[str, int] = {}
        self._holders = BlobHolders(lambda: fsm.state.cluster_images)

    # -- reading

    def _find_holders_if_allowed(self, namespace: str, digest: str) -> frozenset[str] | None:
        """Return the nodes that have a blob, or None if the namespace may not read it."""
        holders = self._holders.find_holders(digest, namespace)
        if holders is not None:
            return holders
        allowed = self._allowed.get((namespace, digest))
        return None if allowed is None or self._is_grant_expired(allowed) else allowed.holders

    def _grant_blob_access(self, namespace: str, digest: str, holders: frozenset[str]) -> None:
        """Allow the namespace to use the blob for the next `BLOB_GRANT_TTL_S` seconds."""
        self._allowed.pop((namespace, digest), None)
        self._allowed[namespace, digest] = _BlobGrant(self._now_s(), holders)
        # Entries are ordered oldest first.
        while self._is_grant_expired(self._allowed[first := next(iter(self._allowed))]):
            del self._allowed[first]

    def _is_grant_expired(self, allowed: _BlobGrant) -> bool:
        return allowed.since_s + BLOB_GRANT_TTL_S <= self._now_s()

    async def size(self, namespace: str, digest: str, *, from_manifest: bool = False) -> int | None:
        """Return a blob's size, or None if the namespace has no such blob or no node that has it responds.

        On success, the namespace keeps access to the blob for a while, even if the blob's image is deleted. A pushing
        engine relies on this, because it skips the upload of blobs that already exist. If `from_manifest` is true, a
        size from a manifest that this node has read is used instead of asking another node.
        """
        holders = self._find_holders_if_allowed(namespace, digest)
        if holders is None:
            return None
        size = await trio.to_thread.run_sync(self.blobs.keep, digest)
        if size is None and from_manifest:
            size = self._sizes.get(digest)
        if size is None:
            with suppress(BlobUnavailable):
                async with self._open_remote(digest, 0, holders) as blob:
                    size = blob.size
        if size is not None:
            self._grant_blob_access(namespace, digest, holders)
        return size

    @asynccontextmanager
    async def open(self, namespace: str, digest: str, offset: int = 0) -> AsyncIterator[OpenBlob | None]:
        """Open a blob for reading. The context yields None if the namespace has no such blob.

        Both entering the context and reading the data may raise BlobUnavailable.
        """
        holders = self._find_holders_if_allowed(namespace, digest)
        if holders is None:
            yield None
            return
        async with self.open_blob_from_holders(digest, offset, holders) as blob:
            yield blob

    @asynccontextmanager
    async def open_blob_from_holders(self, digest: str, offset: int, holders: Iterable[str]) -> AsyncIterator[OpenBlob]:
        """Open a blob from this node's disk, or else from one of `holders`. Raises BlobUnavailable."""
        try:
            file = await trio.to_thread.run_sync(self.blobs.path(digest).open, "rb")
        except FileNotFoundError:
            async with self._open_remote(digest, offset, holders) as blob:
                yield blob
            return
        with file:
            yield OpenBlob(file.seek(0, 2), LocalFileChunks(file, offset))

    @asynccontextmanager
    async def _open_remote(self, digest: str, offset: int, holders: Iterable[str]) -> AsyncIterator[OpenBlob]:
        sources = list_blob_sources(self._fsm.state, self._node_id, digest, holders)
        if sources and (data := await self._read_small_remote_blob(sources[0], digest)) is not None:
            yield OpenBlob(len(data), SingleChunkIterator(data[offset:]))
            return
        async with RemoteBlob(digest, sources, self._nodes) as remote:
            size = await remote.begin(offset)
            yield OpenBlob(size, remote)

    async def _read_small_remote_blob(self, node_id: str, digest: str) -> bytes | None:
        """Fetch a small blob from another node in a single call. Return None if it must be streamed instead."""
        if self._sizes.get(digest, 0) > SMALL_BYTES:
            return None
        try:
            return (await self._nodes.call(node_id, READ_SMALL, digest)).data
        except GatewayError:
            # Older nodes lack this service. The streaming fallback tries all holders, and reports each one's error.
            return None

    def digest(self, namespace: str, image: str, reference: str) -> str | None:
        """Resolve `reference`, a tag or a digest, to an image digest. Return None if the tag does not exist."""
        if DIGEST.fullmatch(reference):
            return reference
        row = self._fsm.state.cluster_images.get(make_cluster_image_key(namespace, f"{image}:{reference}"))
        return None if row is None or not row.digest else row.digest

    def tags(self, namespace: str, image: str) -> list[str]:
        """Return the sorted tags of `image`."""
        repository = strip_tag_from_image_key(make_cluster_image_key(namespace, image))
        rows = self._fsm.state.cluster_images.values()
        found = (row.id.rpartition(":") for row in rows if row.digest)
        return sorted(tag for path, _, tag in found if path == repository)

    async def manifest(self, namespace: str, digest: str) -> bytes | None:
        """Return the manifest with this digest, or None if there is none. Raises BlobUnavailable."""
        data = await self._read_size_limited_blob(namespace, digest)
        if data is None:
            return None
        try:
            self._sizes |= {part.digest: part.size for part in parse_manifest(data).blobs}
        except ManifestInvalid:
            return None
        while len(self._sizes) > MAX_CACHED_SIZES:
            del self._sizes[next(iter(self._sizes))]
        return data

    async def read_image_config(self, namespace: str, digest: str) -> bytes | None:
        """Return the configuration of an image, or of the first one in an index; None if the cluster lacks it.

        Raises BlobUnavailable.
        """
        data = await self.manifest(namespace, digest)
        if data is not None and (inner := parse_manifest(data).child_manifests):
            data = await self.manifest(namespace, inner[0].digest)
        config = None if data is None else parse_manifest(data).config
        return None if config is None else await self._read_size_limited_blob(namespace, config.digest)

    async def _read_size_limited_blob(self, namespace: str, digest: str) -> bytes | None:
        """Read a blob, or return None if it is missing or exceeds the manifest size limit. Raises BlobUnavailable."""
        async with self.open(namespace, digest) as blob:
            return None if blob is None or blob.size > MAX_BYTES else await _read_all(blob)

    # -- storing

    async def begin(self, namespace: str, image: str) -> IncomingBlob:
        """Begin to receive a blob for an image of `namespace`. Raises DiskTooFull, OSError."""
        upload = await trio.to_thread.run_sync(self.blobs.begin)
        others = (
            node_id for node_id in self._rank_storage_nodes(namespace, image)[:COPIES] if node_id != self._node_id
        )
        node_id = next(others, None)
        second = None if node_id is None else partial(self._nodes.open_stream, node_id, WRITE_SERVICE, None)
        return IncomingBlob(upload, second)

    async def commit(self, namespace: str, blob: IncomingBlob, digest: str) -> None:
        """Store a received blob. Raises BlobError, OSError."""
        await blob.commit(digest)
        self._grant_blob_access(namespace, digest, frozenset({self._node_id}))

    def _rank_storage_nodes(self, namespace: str, image: str) -> list[str]:
        """Return the ready nodes in order of preference for storing an image.

        Nodes that hold an older version come first, since they have most blobs already. This node comes next, since it
        has the new blobs. The rest follow in an order that is the same for all tags of the image.
        """
        state, repository = self._fsm.state, strip_tag_from_image_key(make_cluster_image_key(namespace, image))
        known = {
            node_id
            for key, row in state.cluster_images.items()
            if strip_tag_from_image_key(key) == repository and row.versions
            for node_id in row.versions[0].holders
        }

        ready = rendezvous_order((node_id for node_id in state.nodes if is_ready(state, node_id)), repository)
        return sorted(ready, key=lambda node_id: (node_id not in known, node_id != self._node_id))

    async def publish(self, namespace: str, image: str, data: bytes, *, tag: str | None, origin: Origin | None) -> str:
        """Store a manifest, tag its image as `image`:`tag`, and return the digest.

        Without a tag, the image has no name: a multi-architecture index that refers to it may be pushed later. On
        return, the whole image is on two nodes, or on one if no other node is ready.

        Raises:
            ImageRefused: the manifest is invalid, or a blob is missing.
            NotStoredTwice: too few nodes stored the image.
            BlobError, OSError: this node cannot store it.
        """
        try:
            contents = await self._collect_image_contents(namespace, parse_manifest(data))
        except ManifestInvalid as error:
            raise ImageRefused(str(error)) from None
        digest = await trio.to_thread.run_sync(self.blobs.store_small_blob, data)
        self._grant_blob_access(namespace, digest, frozenset({self._node_id}))
        blobs = {digest: len(data), **contents.blobs}
        holders = await self._replicate_blobs(namespace, image, list(blobs))
        version = ImageVersion(
            digest=digest,
            size_bytes=sum(blobs.values()),
            blobs=list(blobs),
            holders=holders,
            architectures=sorted(contents.architectures),
            made_from=contents.made_from,
        )
        name = pinned(image, digest) if tag is None else f"{image}:{tag}"
        await self._propose(PushImage(namespace=namespace, image=name, version=version), origin)
        return digest

    async def record_build_fingerprint(self, namespace: str, image: str, made_from: str) -> None:
        """Record the fingerprint of an image that this node has just built and stored. Raises ImageRefused."""
        state = self._fsm.state
        if (version := state.find_registry_image(image, namespace)) is None:
            raise ImageRefused(f"{image} was removed meanwhile")
        built_by = self._node_id if state.feature_level >= BUILD_AFFINITY else ""
        version = replace(version, made_from=made_from, built_by=built_by)
        try:
            await self._propose(PushImage(namespace=namespace, image=image, version=version), None)
        except ConsensusError as error:
            raise ImageRefused(f"{image} was not recorded: {error}") from error

    async def _propose(self, command: PushImage, origin: Origin | None) -> None:
        outcome = (await self._proposer.propose(command, origin=origin)).outcome
        if isinstance(outcome, Refusal):
            raise ImageRefused(outcome.message)

    async def _collect_image_contents(self, namespace: str, manifest: Manifest) -> _ImageContents:
        """Collect an image's blobs recursively. Raises ImageRefused if the namespace lacks any of them."""
        blobs, architectures, made_from = dict[str, int](), set[str](), ""
        read, waiting = set[str](), [manifest]
        while waiting:
            manifest = waiting.pop(0)
            for part in (*manifest.blobs, *manifest.child_manifests):
                if part.digest not in blobs:
                    await self._require_blob(namespace, part)
                    blobs[part.digest] = part.size
            if manifest.config is not None:
                found = parse_image_config(await self._read_size_limited_blob(namespace, manifest.config.digest) or b"")
                architectures.add(found.architecture)
                made_from = made_from or found.labels.get(CONTEXT_LABEL, "")
            for part in manifest.child_manifests:
                if part.digest not in read:
                    read.add(part.digest)
                    waiting.append(await self._read_child_manifest(namespace, part.digest))
        return _ImageContents(blobs, architectures - {"", "unknown"}, made_from)

    async def _require_blob(self, namespace: str, part: Descriptor) -> None:
        """Raise ImageRefused unless the namespace has the blob, with the declared size."""
        size = await self.size(namespace, part.digest)
        if size is None:
            raise ImageRefused(f"blob {part.digest} was not uploaded")
        if size != part.size:
            raise ImageRefused(f"blob {part.digest} has {size} bytes, and the manifest says {part.size}")

    async def _read_child_manifest(self, namespace: str, digest: str) -> Manifest:
        """Read and parse a manifest that an index refers to. Raises ImageRefused."""
        data = await self._read_size_limited_blob(namespace, digest)
        if data is None:
            raise ImageRefused(f"manifest {digest} has more than {MAX_BYTES} bytes")
        try:
            return parse_manifest(data)
        except ManifestInvalid as error:
            raise ImageRefused(f"manifest {digest}: {error}") from None

    async def _replicate_blobs(self, namespace: str, image: str, digests: Sequence[str]) -> list[str]:
        """Replicate `digests`, and return the nodes that now store all of them. Raises NotStoredTwice."""
        candidates = self._rank_storage_nodes(namespace, image)
        holders, problems = [], []
        for node_id in candidates:
            try:
                await self.store_blobs_on_node(node_id, digests)
            except GatewayError as error:
                problems.append(f"node {node_id}: {error}")
                continue
            holders.append(node_id)
            if len(holders) == COPIES:
                break
        if len(holders) < min(COPIES, max(1, len(candidates))):
            raise NotStoredTwice(
                f"the image must be on {COPIES} nodes, and is on {len(holders)}: {'; '.join(problems)}"
            )
        return sorted(holders)

    async def store_blobs_on_node(self, node_id: str, digests: Sequence[str]) -> None:
        """Ask `node_id` to store blobs, fetching them from this node or an image's holders. Raises GatewayError."""
        await self._nodes.call(node_id, HOLD, StoreBlobsRequest(list(digests), self._node_id))

    async def hold(self, digests: Sequence[str], source: str) -> None:
        """Fetch and store any missing blobs, from `source` or from the holders of images. Raises GatewayError."""
        limiter, failures = trio.CapacityLimiter(PARALLEL_FETCHES), list[Exception]()

        async def fetch(digest: str) -> None:
            async with limiter:
                try:
                    if await trio.to_thread.run_sync(self.blobs.keep, digest) is None:
                        await self._fetch_and_store_blob(digest, {source, *(self._holders.find_holders(digest) or ())})
                except (BlobError, BlobUnavailable, OSError) as error:
                    failures.append(error)

        async with trio.open_nursery() as nursery:
            for digest in digests:
                nursery.start_soon(fetch, digest)
        if failures:
            raise GatewayError(str(failures[0]))

    async def _fetch_and_store_blob(self, digest: str, holders: Collection[str]) -> None:
        async with self._open_remote(digest, 0, holders) as blob:
            await trio.to_thread.run_sync(self.blobs.require_free_space, blob.size)
            await self.receive(blob.pieces, digest)

    async def receive(self, pieces: AsyncIterator[bytes], digest: str) -> None:
        """Store the chunks from `pieces` as a blob. Raises BlobError, OSError, or any error from the iterator."""
        upload = await trio.to_thread.run_sync(self.blobs.begin)
        try:
            await write_chunks_to_upload(upload, pieces)
            await trio.to_thread.run_sync(upload.commit, digest)
        finally:
            await upload.discard()


async def _read_all(blob: OpenBlob) -> bytes:
    return b"".join([piece async for piece in blob.pieces])

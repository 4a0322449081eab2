"""Stores container image blobs in a backup repository, split into objects of bounded size.

Each blob is stored once per incarnation (one cluster's folder in the repository):

    layers/sha256-H              a blob of at most PART_BYTES, or one part of a larger blob, compressed
    layers/sha256-H.parts        the digests of a larger blob's parts; written after the parts
    layers/NAME.size-N           an empty object: NAME was stored with N bytes, so a listing reveals its truncation
    layers/NAME.damaged-N        NAME was found damaged for the Nth time
    layers/NAME.replaced-N       NAME was rewritten after that, or found intact
    images/sha256-H              a whole blob, as version 0.6.0 stores it

Parts are content-addressed, so an interrupted upload resumes. Only pruning deletes objects. Version 0.6.0 never opens
the folder `layers`.
"""

import hashlib
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterable
from compression import zstd
from contextlib import aclosing, suppress
from functools import partial
from typing import Protocol, Self

import structlog
import trio

from consensus.model.recovery_point import RecoveryPoint
from runtime.backups.repository.encrypted_store import MAX_OBJECT_BYTES, EncryptedStore
from runtime.backups.repository.errors import ObjectLost, RepositoryDamaged
from runtime.backups.repository.object_names import IMAGES, LAYERS, make_blob_name
from runtime.backups.repository.reuse_check import ReuseCheck
from runtime.registry.digests import DIGEST, WrongDigest, compute_digest
from runtime.stores.location import Location
from runtime.stores.retries import ignore_rejected_write
from runtime.stores.store import StoreError
from runtime.waiting import open_first_error_nursery

log = structlog.get_logger()

PART_BYTES = 8 << 20
_MAX_OBJECT_BYTES = 16 << 20
_PARALLEL_UPLOADS = 3
_PARTS = ".parts"
_MARKER = re.compile(r"(?P<name>.+)\.(?P<kind>damaged|replaced|size)-(?P<number>[0-9]{1,15})")


class Repository(Protocol):
    """The subset of `repository.Repository` that this module uses. It avoids a circular import."""

    location: Location
    incarnation: str
    writes_restic: bool

    @property
    def reuse_check(self) -> ReuseCheck: ...

    def open_folder(self, *folders: str, incarnation: str | None = None, expected_bytes: int = 0) -> EncryptedStore: ...

    async def list_incarnations(self) -> list[str]: ...


class BlobFolder:
    """One incarnation's image blobs, as listed when the folder was opened. All methods raise StoreError."""

    def __init__(self, repository: Repository, incarnation: str | None) -> None:
        self._repository = repository
        self.is_own = incarnation in (None, repository.incarnation)
        self._layers = repository.open_folder(LAYERS, incarnation=incarnation)
        self._whole = repository.open_folder(IMAGES, incarnation=incarnation)
        self._sizes: dict[str, int] = {}
        self._whole_sizes: dict[str, int] = {}
        self._marks: dict[tuple[str, str], int] = {}
        self._written_sizes: dict[str, set[int]] = {}
        self._parts: dict[str, list[str]] = {}
        self._has_refreshed_reuse_check = False

    @classmethod
    async def open(cls, repository: Repository, incarnation: str | None = None) -> Self:
        """Open and list the blobs of an incarnation, by default the repository's own."""
        folder = cls(repository, incarnation)
        folder._sizes, folder._whole_sizes = await folder._layers.list_sizes(), await folder._whole.list_sizes()
        for match in filter(None, map(_MARKER.fullmatch, folder._sizes)):
            key, number = (match["name"], match["kind"]), int(match["number"])
            if match["kind"] == "size":
                folder._written_sizes.setdefault(match["name"], set()).add(number)
            else:
                folder._marks[key] = max(number, folder._marks.get(key, 0))
        return folder

    def list_digests(self) -> set[str]:
        """Return the digests of all blobs and parts, including damaged ones."""
        names = (*self._whole_sizes, *(name.removesuffix(_PARTS) for name in self._sizes))
        return set(filter(DIGEST.fullmatch, (name.replace("-", ":") for name in names)))

    def _is_damaged(self, name: str) -> bool:
        return self._marks.get((name, "damaged"), 0) > self._marks.get((name, "replaced"), 0)

    def _is_intact(self, name: str) -> bool:
        if not (size := self._sizes.get(name)):
            return False
        # Earlier versions recorded no size.
        return size in self._written_sizes.get(name, [size]) and not self._is_damaged(name)

    async def measure(self, digest: str) -> int | None:
        """Return the stored size of a blob, or None if one of its objects is missing, truncated or damaged."""
        with suppress(RepositoryDamaged):
            names = [make_blob_name(each) for each in await self._list_blob_part_digests(digest)]
            if all(map(self._is_intact, names)) and not self._is_damaged(make_blob_name(digest) + _PARTS):
                return sum(self._sizes[name] for name in names)
        return (
            None
            if self._is_damaged(_make_unsplit_marker_name(digest))
            else self._whole_sizes.get(make_blob_name(digest))
        )

    async def can_reuse(self, digest: str) -> bool:
        """Return whether a backup can rely on the stored copy of a blob; see `reuse_check`."""
        with suppress(RepositoryDamaged):
            for part in await self._list_blob_part_digests(digest):
                await self._can_reuse_object(make_blob_name(part))
        name, unsplit = make_blob_name(digest), _make_unsplit_marker_name(digest)
        if name in self._whole_sizes and not self._is_damaged(unsplit):
            await self._authenticate(self._whole, name, unsplit)
        return await self.measure(digest) is not None

    async def _can_reuse_object(self, name: str) -> bool:
        if self._is_intact(name):
            await self._authenticate(self._layers, name, name)
        return self._is_intact(name)

    async def _authenticate(self, store: EncryptedStore, name: str, marker_name: str) -> None:
        """Mark an object as damaged if the repository's key cannot read it."""
        if not self._has_refreshed_reuse_check:
            await self._repository.reuse_check.refresh()
            self._has_refreshed_reuse_check = True
        if not await self._repository.reuse_check.can_reuse(store, name):
            await self._mark_damaged(marker_name)

    async def record_missing_sizes(self, digest: str) -> None:
        """Read the objects of a blob that an earlier version stored without sizes, and record their sizes or damage."""
        name, unsplit = make_blob_name(digest), _make_unsplit_marker_name(digest)
        with suppress(RepositoryDamaged):
            parts = await self._list_blob_part_digests(digest)
            # A list of parts needs no size, because each check reads it.
            for part in (each for each in parts if make_blob_name(each) not in self._written_sizes):
                if self._is_intact(part_name := make_blob_name(part)):
                    with suppress(RepositoryDamaged):
                        await self._read_part(part)
                        await self._record_size(part_name, self._sizes[part_name])
        size = self._whole_sizes.get(name)
        if size is not None and size not in self._written_sizes.get(unsplit, ()) and not self._is_damaged(unsplit):
            with suppress(RepositoryDamaged):
                async for _ in self._read_unsplit_blob(digest):
                    continue
                await self._record_size(unsplit, size)

    async def _record_size(self, name: str, size: int) -> None:
        if size not in (written := self._written_sizes.setdefault(name, set())):
            written.add(size)
            await self._layers.create_empty_marker(f"{name}.size-{size}")

    async def recheck_damaged_objects(self, digest: str) -> None:
        """Reread a blob's objects that are marked as damaged, in case they were put back, and unmark the intact ones.

        Stops at the first object that is still damaged.
        """
        intact = []
        with suppress(RepositoryDamaged):
            parts = await self._list_blob_part_digests(digest)
            intact += [make_blob_name(digest) + _PARTS] * (len(parts) > 1)
            for part in parts:
                if self._is_damaged(make_blob_name(part)):
                    await self._read_part(part)
                    intact.append(make_blob_name(part))
        if (
            self._is_damaged(_make_unsplit_marker_name(digest))
            and self._whole_sizes.get(make_blob_name(digest), 0) <= MAX_OBJECT_BYTES
        ):
            with suppress(RepositoryDamaged):
                async for _ in self._read_unsplit_blob(digest):
                    continue
                intact.append(_make_unsplit_marker_name(digest))
        for name in filter(self._is_damaged, intact):
            with ignore_rejected_write(self._layers.describe(name)):
                await self._clear_damage_marker(name)
            self._marks[name, "replaced"] = self._marks[name, "damaged"]

    async def list_damaged_objects(self, digest: str) -> list[str]:
        """Return the locations of the missing or damaged objects that make `measure` reject a blob."""
        name = make_blob_name(digest)
        if name in self._whole_sizes:
            return [self._whole.describe(name)]
        with suppress(RepositoryDamaged):
            if parts := [
                each
                for each in map(make_blob_name, await self._list_blob_part_digests(digest))
                if not self._is_intact(each)
            ]:
                return list(map(self._layers.describe, parts))
        return [self._layers.describe(name + _PARTS)]

    async def _list_blob_part_digests(self, digest: str) -> list[str]:
        if (name := make_blob_name(digest) + _PARTS) not in self._sizes:
            return [digest]
        if digest not in self._parts:
            try:
                self._parts[digest] = (await self._layers.get(name, _MAX_OBJECT_BYTES)).decode("latin-1").split()
            except RepositoryDamaged:
                await self._mark_damaged(name)
                raise
        return self._parts[digest]

    async def _mark_damaged(self, name: str) -> None:
        if self.is_own and not self._is_damaged(name):
            number = self._marks[name, "damaged"] = self._marks.get((name, "replaced"), 0) + 1
            try:
                await self._layers.put(f"{name}.damaged-{number}", b"")
            except StoreError as error:
                # The reader reports the damage itself.
                log.info("image_damage_not_marked", name=name, reason=str(error))

    def list_blob_readers(self, digest: str) -> list[Callable[[], AsyncGenerator[bytes]]]:
        """Return a reader for each stored form of a blob. Readers mark damage, so that the next backup repairs it."""
        name = make_blob_name(digest)
        has_parts = name in self._sizes or name + _PARTS in self._sizes
        readers = [self._read_parts] * has_parts + [self._read_unsplit_blob] * (name in self._whole_sizes)
        return [partial(each, digest) for each in readers]

    async def _read_parts(self, digest: str) -> AsyncGenerator[bytes]:
        for part in await self._list_blob_part_digests(digest):
            yield await self._read_part(part)

    async def _read_part(self, digest: str) -> bytes:
        name = make_blob_name(digest)
        try:
            data = await trio.to_thread.run_sync(
                _decompress_verified, await self._layers.get(name, _MAX_OBJECT_BYTES), digest
            )
            if data is None:
                raise RepositoryDamaged(f"{self._layers.describe(name)} does not match its digest")
        except RepositoryDamaged:
            await self._mark_damaged(name)
            raise
        return data

    async def find_and_mark_damaged_parts(self, digest: str) -> None:
        """Read all of a blob's parts to mark every damaged one.

        A normal reader stops at the first damaged part, but a single backup should replace them all.
        """
        for part in self._parts.get(digest, ()) if self.is_own else ():
            if self._is_intact(make_blob_name(part)):
                with suppress(RepositoryDamaged):
                    await self._read_part(part)

    async def _read_unsplit_blob(self, digest: str) -> AsyncGenerator[bytes]:
        try:
            async with (
                self._whole.read(make_blob_name(digest)) as pieces,
                aclosing(_verify_stream_digest(pieces, digest)) as verified,
            ):
                async for piece in verified:
                    yield piece
        except (RepositoryDamaged, WrongDigest) as error:
            await self._mark_damaged(_make_unsplit_marker_name(digest))
            if isinstance(error, RepositoryDamaged):
                raise
            raise RepositoryDamaged(
                f"{self._whole.describe(make_blob_name(digest))} does not match its digest"
            ) from error

    async def write(self, pieces: AsyncIterator[bytes]) -> tuple[str, int]:
        """Upload the parts of a blob that are missing or damaged, and return its digest and size."""
        checksum, size, parts, slots = hashlib.sha256(), 0, list[str](), trio.Semaphore(_PARALLEL_UPLOADS)

        async def upload(name: str, data: bytes) -> None:
            await self._put(name, await trio.to_thread.run_sync(_compress, data))
            slots.release()

        async with open_first_error_nursery() as nursery, aclosing(_split_into_parts(pieces)) as split:
            async for data in split:
                await trio.to_thread.run_sync(checksum.update, data)
                part, size = await trio.to_thread.run_sync(compute_digest, data), size + len(data)
                if part not in parts and not await self._can_reuse_object(make_blob_name(part)):
                    await slots.acquire()
                    nursery.start_soon(upload, make_blob_name(part), data)
                parts.append(part)
        digest = f"sha256:{checksum.hexdigest()}"
        if len(parts) > 1 and not await self._can_reuse_object(name := make_blob_name(digest) + _PARTS):
            await self._put(name, "\n".join(parts).encode())
            self._parts[digest] = parts
        return digest, size

    async def write_with_digest(self, pieces: AsyncIterator[bytes], digest: str, size: int) -> None:
        """Upload a blob with a known digest, in a format that all nodes can read.

        Raises WrongDigest, without storing the blob, if the content does not match.
        """
        async with aclosing(_verify_stream_digest(pieces, digest)) as verified:
            if self._repository.writes_restic:
                await self.write(verified)
            else:
                store, name = self._repository.open_folder(IMAGES, expected_bytes=size), make_blob_name(digest)
                self._whole_sizes[name] = await store.write(name, verified)
                await self._clear_damage_marker(_make_unsplit_marker_name(digest))

    async def _put(self, name: str, data: bytes) -> None:
        self._sizes[name] = await self._layers.put(name, data)
        await self._record_size(name, self._sizes[name])
        await self._clear_damage_marker(name)

    async def _clear_damage_marker(self, name: str) -> None:
        if self._is_damaged(name):
            await self._layers.put(f"{name}.replaced-{self._marks[name, 'damaged']}", b"")
            self._marks[name, "replaced"] = self._marks[name, "damaged"]

    async def remove(self, digests: Collection[str], needed: Collection[str]) -> None:
        """Delete these blobs and their parts, unless they are in `needed`.

        Nothing else is deleted, so anything that a running backup has uploaded is kept.
        """
        unused = set(digests).difference(needed)
        for digest in sorted(unused):
            with suppress(RepositoryDamaged):
                unused.update(await self._list_blob_part_digests(digest))
        await self.prune(lambda digest: digest not in unused or digest in needed)

    async def prune(self, is_needed: Callable[[str], bool]) -> None:
        """Delete unneeded blobs, the parts that no other blob uses, and the leftovers of interrupted uploads."""
        used = set[str]()
        for digest in filter(is_needed, self.list_digests()):
            # This raises for a damaged parts list. Its parts must be kept, because the list may become readable again.
            used.update(await self._list_blob_part_digests(digest))

        def select_unused(names: Iterable[str]) -> list[str]:
            digests = {name: name.partition(".")[0].replace("-", ":") for name in names}
            return [name for name, each in digests.items() if DIGEST.fullmatch(each) and not is_used(each)]

        def is_used(digest: str) -> bool:
            return digest in used or is_needed(digest)

        # Markers are deleted last, so that a damaged object never looks intact.
        await self._whole.remove_many(select_unused(self._whole_sizes))
        unused = select_unused(self._sizes)
        await self._layers.remove_many([name for name in unused if not _MARKER.fullmatch(name)])
        await self._layers.remove_many([name for name in unused if _MARKER.fullmatch(name)])
        for store in (self._whole, self._layers):
            await store.clear((), lambda name: not is_needed(name.partition(".")[0].replace("-", ":")))


class ImageBlobReader:
    """Reads image blobs from any incarnation in the repository, never from a node. All methods raise StoreError."""

    def __init__(self, repository: Repository) -> None:
        self._repository = repository
        self._folders: list[BlobFolder] | None = None

    async def _list_folders(self) -> list[BlobFolder]:
        if self._folders is None:
            repository = self._repository
            # Damage is repaired only in this cluster's own incarnation, so that is read first.
            names = sorted(await repository.list_incarnations(), key=lambda each: each != repository.incarnation)
            self._folders = [await BlobFolder.open(repository, each) for each in names]
        return self._folders

    async def list_digests(self) -> set[str]:
        return {digest for folder in await self._list_folders() for digest in folder.list_digests()}

    async def measure(self, digest: str) -> int:
        """Return the stored size of a blob. Raises RepositoryDamaged if it is missing or known to be damaged."""
        for folder in await self._list_folders():
            if await folder.measure(digest) is None:
                await folder.recheck_damaged_objects(digest)
            if (size := await folder.measure(digest)) is not None:
                return size
        raise ObjectLost(f"image blob {digest} in {self._repository.location} is missing or damaged")

    async def list_damaged_objects(self, digest: str) -> list[str]:
        """Return the locations of a blob's missing or damaged objects. Empty if an intact copy exists."""
        for folder in await self._list_folders():
            if folder.is_own:
                with ignore_rejected_write(digest):
                    await folder.record_missing_sizes(digest)
        try:
            await self.measure(digest)
        except RepositoryDamaged:
            return [
                name
                for folder in (await self._list_folders())[:1]
                for name in await folder.list_damaged_objects(digest)
            ]
        return []

    async def require_blobs_present(self, points: Iterable[RecoveryPoint]) -> None:
        """Raise ObjectLost if a blob of a complete recovery point is missing.

        Without the blob's parts list, its parts would look unused and be pruned.
        """
        listed = await self.list_digests()
        for point in points:
            if point.complete and (absent := point.image_blobs - listed):
                raise ObjectLost(f"image blob {min(absent)} of recovery point {point.id} of {point.name} is missing")

    async def read(self, digest: str) -> AsyncGenerator[bytes]:
        """Yield a blob's chunks and verify its digest, falling back to another copy on damage.

        Raises RepositoryDamaged.
        """
        problem, sent, checksum = "it is missing", 0, hashlib.sha256()
        for reader in [each for folder in await self._list_folders() for each in folder.list_blob_readers(digest)]:
            try:
                async with aclosing(reader()) as pieces:
                    position = 0
                    async for piece in pieces:
                        if new := piece[sent - position :]:
                            await trio.to_thread.run_sync(checksum.update, new)
                            yield new
                        position, sent = position + len(piece), sent + len(new)
            except RepositoryDamaged as error:
                problem = str(error)
            else:
                if f"sha256:{checksum.hexdigest()}" == digest:
                    return
                problem = "it does not match its digest"
        raise RepositoryDamaged(f"image blob {digest} cannot be read from {self._repository.location}: {problem}")

    async def check(self, digest: str) -> None:
        """Verify a blob by reading it. Raises RepositoryDamaged; the next backup then replaces the damaged objects."""
        try:
            async with aclosing(self.read(digest)) as pieces:
                async for _ in pieces:
                    continue
        except RepositoryDamaged:
            for folder in await self._list_folders():
                await folder.find_and_mark_damaged_parts(digest)
            raise


def _make_unsplit_marker_name(digest: str) -> str:
    return f"{make_blob_name(digest)}.whole"


def _compress(data: bytes) -> bytes:
    return zstd.compress(data, level=3)


def _decompress_verified(packed: bytes, digest: str) -> bytes | None:
    """Decompress a part, or return None if the result does not match the digest."""
    try:
        data = zstd.ZstdDecompressor().decompress(packed, max_length=_MAX_OBJECT_BYTES)
    except zstd.ZstdError:
        return None
    return data if compute_digest(data) == digest else None


async def _split_into_parts(pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    """Regroup chunks into parts of PART_BYTES, yielding at least one part.

    The last part is yielded only if `pieces` ends without an error.
    """
    ahead = bytearray()
    async for piece in pieces:
        ahead += piece
        while len(ahead) > PART_BYTES:
            yield bytes(memoryview(ahead)[:PART_BYTES])
            del ahead[:PART_BYTES]
    yield bytes(ahead)


async def _verify_stream_digest(pieces: AsyncIterator[bytes], digest: str) -> AsyncGenerator[bytes]:
    checksum = hashlib.sha256()
    async for piece in pieces:
        await trio.to_thread.run_sync(checksum.update, piece)
        yield piece
    if f"sha256:{checksum.hexdigest()}" != digest:
        raise WrongDigest(f"blob {digest} is damaged")

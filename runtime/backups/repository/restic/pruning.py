"""Garbage-collects a restic repository: deletes the packs that no snapshot or recovery point needs.

A pack is first marked, and is deleted only if a later listing shows that no needed blob depends on it. The package's
docstring explains why this is safe against concurrent backups.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress

from consensus.model.recovery_point import RecoveryPoint
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.restic.blobs import BlobStore
from runtime.backups.repository.restic.crypto import Corrupt
from runtime.backups.repository.restic.index import BlobUsage, Pack, run_index_call_in_thread
from runtime.backups.repository.restic.packs import PACK_BYTES, IndexFile, PackBlobList, make_blob_key
from runtime.backups.repository.restic.store import DATA, INDEX, MARKS, SNAPSHOTS, run_each_concurrently
from runtime.stores.retries import ignore_rejected_write
from runtime.stores.store import ObjectMissing, StoreError

MAX_SMALL_PACKS = 20
"""The number of small packs above which they are merged.

Each backup adds some small packs, and each one costs a restore an extra request.
"""
_SMALL_BYTES = PACK_BYTES // 4
_REPACK_BATCH_SIZE = 64
"""The number of packs to repack in one batch. This bounds the space that a prune needs before it frees any."""


class PackPruner:
    """Deletes the unneeded packs of one stack's restic repository. Methods raise StoreError.

    Attributes:
        blocker: describes damage that hides which blobs are needed, so that no pack may be deleted; "" if there is
            none.
        is_whole: whether `prune` found all needed blobs in usable packs.

    Args:
        list_points: returns a fresh list of the stack's recovery points, and raises if any manifest is damaged.
        run: the point id to assign to packs that have lost their index file, so that they can be kept for a resumed
            backup.
    """

    def __init__(self, blobs: BlobStore, list_points: Callable[[], Awaitable[list[RecoveryPoint]]], run: str) -> None:
        self.freed_bytes, self.blocker, self.is_whole = 0, "", False
        self._is_held: Callable[[str], bool] = lambda _run: False
        self._kept: Sequence[RecoveryPoint] = ()
        self._blobs, self._store, self._list_points, self._run = blobs, blobs.store, list_points, run

    @property
    def pack_sizes(self) -> dict[str, int]:
        return self._blobs.pack_sizes

    async def check_point_complete(self, point: RecoveryPoint) -> None:
        """Raise RepositoryDamaged if the listings and marks show that a recovery point is missing data.

        The point's manifest must have existed when the blobs were opened. If this returns, no prune will delete the
        point's data.
        """
        await self._write_missing_index_files()
        await self._mark_trees_needed(_map_root_trees_to_points([point]))
        if self.blocker:
            raise RepositoryDamaged(self.blocker)
        if not (survey := await self._blobs.rescue_needed_blobs("")).are_all_in_usable_packs:
            what = (
                self._store.describe_location(DATA, survey.endangered[0].pack.id) if survey.endangered else self._store
            )
            raise RepositoryDamaged(f"recovery point {point.id} needs missing or damaged data in {what}")

    async def prune(
        self,
        kept: Sequence[RecoveryPoint],
        is_released: Callable[[str], bool],
        is_resumable: Callable[[str], bool],
        is_held: Callable[[str], bool],
    ) -> None:
        """Delete the packs that no snapshot, listed point or `kept` point needs, and replace damaged packs.

        Args:
            is_released: given a backup's point id, whether its unused packs may be deleted. Packs that were written by
                a repack belong to no backup, and have the point id "".
            is_resumable: whether that backup's unused packs are kept for the next attempt.
            is_held: whether that backup's packs must be left unchanged, even if they are damaged.
        """
        self._kept, self._is_held = kept, is_held
        await self._store.clear()
        await self._mark_referenced_blobs_needed()
        await self._write_missing_index_files()
        survey = await run_index_call_in_thread(self._blobs.index.survey)
        self.is_whole = survey.are_all_in_usable_packs and not self.blocker
        packs = [each for each in self._blobs.index.list_packs() if each.is_intact_and_unmarked and not self.blocker]
        packs = [each for each in packs if is_released(each.run) and not is_held(each.run)]
        spared = {each for each in packs if each.run and is_resumable(each.run)}
        # The leftovers of failed backups may be the reason that the target is full.
        remains = sum(each.size_bytes for each in spared if not survey.weights[each])
        if remains and not await self._store.has_room(min(remains, PACK_BYTES)):
            spared = set()
        packs = [each for each in packs if each not in spared]
        await self._remove([each for each in packs if not survey.weights[each]])
        wasteful = _choose_packs_to_repack([each for each in packs if survey.weights[each]], survey)
        for start in range(0, len(wasteful), _REPACK_BATCH_SIZE):
            await self._repack(wasteful[start : start + _REPACK_BATCH_SIZE])
        with ignore_rejected_write(str(self._store)):
            await self._unindex_damaged_blob_copies()

    async def repair_index(self) -> None:
        """Make restic's index point at the intact copies of blobs, without deleting any pack."""
        if problem := await self._store.describe_held_restic_lock(exclusive_only=False):
            raise StoreError(problem)
        await self._blobs.write_missing_index_files(self._run)
        await self._store.remove_many(INDEX, sorted(self._blobs.index_files.keys() & self._blobs.marks))
        await self._unindex_damaged_blob_copies()

    async def _write_missing_index_files(self) -> None:
        # The prune must continue even on a full target. A pack without an index file never counts as a copy.
        with ignore_rejected_write(str(self._store)):
            await self._blobs.write_missing_index_files(self._run)

    async def _unindex_damaged_blob_copies(self) -> None:
        """For each damaged pack that must be kept, remove the blobs that have a good copy from restic's index.

        `restic restore` tries only one copy of a data blob, so it could otherwise fail even for intact points. For a
        tree, restic does try every copy. But it first retries the missing or truncated pack, and repeats that delay for
        each directory.
        """
        blobs, store = self._blobs, self._store
        unsound = (each for each in blobs.index.list_packs() if not each.is_intact_and_unmarked)
        damaged = {each.id: each for each in unsound if not each.is_tree or each.stored_bytes != each.size_bytes}

        def narrow(listed: PackBlobList) -> PackBlobList:
            if listed.id not in damaged:
                return listed
            copies = ((each, blobs.index.locate(make_blob_key(each.type, each.id))) for each in listed.blobs)
            return PackBlobList(
                listed.id, [each for each, places in copies if not any(p.pack.is_usable for p in places)]
            )

        async def rewrite(name: str) -> None:
            try:
                file = await run_index_call_in_thread(
                    store.key.decrypt_json, await store.read(INDEX, name, 0, sizes[name]), IndexFile
                )
            except ObjectMissing:
                return
            except Corrupt:
                await blobs.record_damage(INDEX, name)
                return
            complete = file.complete or file.packs
            narrowed = [left for listed in complete if (left := await run_index_call_in_thread(narrow, listed)).blobs]
            if narrowed != file.packs:
                # If a missing pack reappears, backups must not rely on blobs that restic cannot find.
                await run_each_concurrently(
                    store.mark_unreliable, {each.id for each in complete if each.id in damaged} - blobs.marks
                )
                await store.add(
                    INDEX,
                    await run_index_call_in_thread(store.key.encrypt_json, IndexFile(narrowed, file.run, complete)),
                )
                await store.remove_many(INDEX, [name])

        if names := {name for each in damaged.values() for name in each.index_files}:
            sizes = await store.list_sizes(INDEX)
            await run_each_concurrently(rewrite, sorted(names & sizes.keys()), 2)

    async def _mark_referenced_blobs_needed(self) -> None:
        """Refresh the index, and mark everything that the current snapshots and manifests refer to as needed."""
        names = await self._store.list_sizes(SNAPSHOTS)
        points = [*self._kept, *await self._list_points()]
        trees, known = _map_root_trees_to_points(points), _list_snapshots(points)

        async def add(name: str) -> None:
            if (snapshot := await self._store.read_snapshot(name)) is not None:
                trees[snapshot.tree] = f"restic snapshot {name[:8]}"
            elif name in await self._store.list_sizes(SNAPSHOTS):
                self._block_deletion(f"restic snapshot {name[:8]} cannot be read")

        await run_each_concurrently(add, [name for name in names if name not in known])
        await self._blobs.refresh()
        await self._mark_trees_needed(trees)

    async def _mark_trees_needed(self, trees: dict[str, str]) -> None:
        for tree, owner in trees.items():
            try:
                await run_index_call_in_thread(self._blobs.mark_tree_needed, tree)
            except Corrupt:
                self._block_deletion(f"a directory in {owner} is damaged")

    def _block_deletion(self, damage: str) -> None:
        self.blocker = f"{damage}; no data in {self._store} is deleted until it is readable, or its point is deleted"

    async def _repack(self, packs: Collection[Pack]) -> None:
        """Copy the needed blobs out of these packs, and then delete the packs.

        The copies are made first, so that an interruption or a full target leaves no needed blob in a marked pack.
        """
        for pack in packs:
            pack.is_marked = True
        await self._blobs.copy((await run_index_call_in_thread(self._blobs.index.survey)).endangered, "")
        await self._remove(packs)

    async def _remove(self, unwanted: Collection[Pack]) -> None:
        """Delete these packs and all previously marked packs, unless they hold the only copy of a needed blob."""
        blobs, packs = self._blobs, self._blobs.index.list_packs()
        truncated = [each for each in packs if each.stored_bytes not in (None, each.size_bytes)]
        new = {each.id for each in (*unwanted, *truncated)} - blobs.marks
        marked = blobs.marks | new
        if not marked and not any(each.index_files and each.stored_bytes is None for each in packs):
            return
        await run_each_concurrently(self._store.mark_unreliable, sorted(new))
        # Only a listing taken after a pack was marked can show that the pack may be deleted.
        await self._mark_referenced_blobs_needed()
        # Delete unused packs first, since the copies need free space.
        await self._delete(marked, survey := await run_index_call_in_thread(blobs.index.survey))
        if survey.endangered:
            await self._delete(marked, await blobs.rescue_needed_blobs(""))

    async def _delete(self, marked: set[str], survey: BlobUsage) -> None:
        blobs, store = self._blobs, self._store
        if problem := await store.describe_held_restic_lock(exclusive_only=False):
            raise StoreError(problem)
        kept = {each.pack.id for each in survey.endangered}
        kept.update(each.id for each in blobs.index.list_packs() if self.blocker or self._is_held(each.run))
        if survey.unknown or self.blocker or self._is_held(""):
            # A pack that no index describes may still hold the missing blobs.
            kept |= blobs.pack_sizes.keys() - blobs.index.packs.keys()
        gone = {each.id for each in blobs.index.list_packs() if each.stored_bytes is None}
        doomed = (marked | gone) - kept
        files = [
            name for name, packs in blobs.index_files.items() if name in doomed or any(p.id in doomed for p in packs)
        ]
        for pack in {each for name in files for each in blobs.index_files[name] if each.id not in doomed}:
            # Only restic writes an index file for several packs.
            if pack.stored_bytes is not None and set(files).issuperset(pack.index_files):
                with suppress(Corrupt):
                    await blobs.write_pack_index_file(
                        await blobs.read_pack_header(pack.id, pack.stored_bytes), pack.run
                    )
        await store.remove_many(INDEX, files)
        await store.remove_many(DATA, sorted(doomed & blobs.pack_sizes.keys()))
        await store.remove_many(MARKS, sorted(doomed & marked))
        self.freed_bytes += sum(blobs.pack_sizes.get(each, 0) for each in doomed)
        await blobs.refresh()


def _map_root_trees_to_points(points: Iterable[RecoveryPoint]) -> dict[str, str]:
    return {each.tree: f"recovery point {point.id}" for point in points for each in point.snapshots.values()}


def _list_snapshots(points: Iterable[RecoveryPoint]) -> set[str]:
    return {name for point in points for name in point.snapshots}


def _choose_packs_to_repack(packs: Sequence[Pack], survey: BlobUsage) -> list[Pack]:
    chosen = [each for each in packs if 2 * survey.weights[each] < each.weight]
    for is_tree in (False, True):
        small = [each for each in packs if each.is_tree == is_tree and each.size_bytes < _SMALL_BYTES]
        chosen += small if len(small) > MAX_SMALL_PACKS else []
    return list(dict.fromkeys(chosen))

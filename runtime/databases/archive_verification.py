"""Verify a backup schedule's WAL archive by reading it back, to find damage before a restore needs it.

For each restorable time range, the first base backup and all WAL are read. The newest base backup is also read, because
restores try it first. Other base backups only speed up restores and are skipped. A damaged object gets a
`DamageMarker`, which removes it from the restorable ranges.
"""

from collections.abc import Awaitable, Callable, Iterable

import trio

from runtime.databases.wal_archive import ObjectDamaged, WalArchive
from runtime.databases.wal_archiver import WalArchiver
from runtime.databases.wal_catalog import BaseBackupEntry, Catalog, Chunk, DamageMarker, Entry, History
from runtime.stores.store import StoreError
from runtime.volumes.results import ArchiveRefused, VolumeError

CheckBackup = Callable[[str], Awaitable[None]]
"""Reads the backup of that name to its end. Raises ArchiveRefused if it is damaged, and other kinds of VolumeError."""

_FLUSH_S = 60.0
_PARALLEL_READS = 4
_PROBLEMS_SHOWN = 3


async def verify_archive(
    archive: WalArchive,
    *,
    line: str | None,
    check_backup: CheckBackup,
    archiver: WalArchiver | None,
    skipped: Iterable[Entry] = (),
) -> None:
    """Verify the histories that the schedule has written to its archive.

    `line` is the lineage ID of the volume's current data. The `skipped` objects must exist, but are not read.

    Raises:
        ArchiveRefused: objects are damaged or missing. A running archiver then repairs what it can, and requests a new
            base backup.
        StoreError, VolumeError: the backup target cannot be read.
    """
    problems = []
    if archiver is not None:
        await _flush_archiver(archiver)
    reader = _ArchiveVerifier(archive, check_backup, skipped)
    try:
        catalog = await reader.verify_required_objects()
        for history in await reader.list_own_histories(catalog):
            for gap in await trio.to_thread.run_sync(catalog.list_gaps, history):
                if gap.fails_verification(is_present=(history.owner, history.line) == (archive.owner, line)):
                    problems.append(gap.describe())
                    await archive.mark_damaged(gap.marker)
    finally:
        # Also after a failure, since some objects may have been marked by then.
        loss = "" if archiver is None else await archiver.review()
    if problems := [*reader.problems, *problems] or ([loss] if loss else []):
        more = f"; and {len(problems) - _PROBLEMS_SHOWN} more" if len(problems) > _PROBLEMS_SHOWN else ""
        raise ArchiveRefused(f"the WAL archive is incomplete: {'; '.join(problems[:_PROBLEMS_SHOWN])}{more}")


async def _flush_archiver(archiver: WalArchiver) -> None:
    """Let the archiver record a backup that has just ended."""
    with trio.move_on_after(_FLUSH_S):
        await archiver.flush()


class _ArchiveVerifier:
    """Reads each archive object that needs verifying, once, and marks the damaged objects.

    Attributes:
        problems: a sentence for each object that was found damaged.
    """

    def __init__(self, archive: WalArchive, check_backup: CheckBackup, skipped: Iterable[Entry]) -> None:
        self.problems: list[str] = []
        self._archive = archive
        self._check_backup = check_backup
        self._done = set(skipped)

    async def list_own_histories(self, catalog: Catalog) -> list[History]:
        histories = sorted({*catalog.histories, *(each.history for each in catalog.damaged)})
        return [
            each
            for each in histories
            if self._archive.is_verified_owner(each.owner) and await self._archive.can_read(each)
        ]

    async def verify_required_objects(self) -> Catalog:
        """Read every object that the restorable ranges depend on, and return the final catalog."""
        catalog = await self._archive.read_catalog()
        if await self._remove_stale_damage_markers(catalog):
            catalog = await self._archive.read_catalog()
        while True:
            found, failure = len(self.problems), None
            needed = await trio.to_thread.run_sync(
                _list_objects_to_verify, catalog, await self.list_own_histories(catalog)
            )
            # One base at a time, since each may be as large as the volume.
            for kind, readers in ((BaseBackupEntry, 1), (Chunk, _PARALLEL_READS)):
                entries = [each for each in needed if isinstance(each, kind) and each not in self._done]
                failure = failure or await self._verify_in_parallel(catalog, entries, readers)
            if failure is None and len(self.problems) == found:
                return catalog
            # With the damaged objects excluded, others may be needed. And an unreadable object may simply have expired.
            catalog = await self._archive.read_catalog()
            if failure is not None and _has_entry_and_its_backup(catalog, failure[0]):
                raise failure[1]

    async def _remove_stale_damage_markers(self, catalog: Catalog) -> bool:
        """Remove the damage markers of objects that are readable again, and return whether there were any."""
        own, repaired = await self.list_own_histories(catalog), []
        for entry in (each for each in catalog.damaged if each.history in own and not _is_gap(each)):
            try:
                await self._read(catalog, entry)
            except StoreError, VolumeError:
                continue  # The object keeps its marker, and was reported earlier.
            self._done.add(entry)
            repaired.append(DamageMarker(entry))
        await self._archive.remove(repaired)
        return bool(repaired)

    async def _verify_in_parallel(
        self, catalog: Catalog, entries: Iterable[Entry], readers: int
    ) -> tuple[Entry, Exception] | None:
        """Read `entries` with `readers` parallel tasks, marking the damaged objects.

        Returns the first entry that fails for another reason, with its error, or None.
        """
        waiting, failures = iter(entries), list[tuple[Entry, Exception]]()

        async def read() -> None:
            for entry in waiting:
                try:
                    await self._read_or_mark_damaged(catalog, entry)
                except (StoreError, VolumeError) as error:
                    failures.append((entry, error))
                if failures:
                    return

        async with trio.open_nursery() as nursery:
            for _ in range(readers):
                nursery.start_soon(read)
        return failures[0] if failures else None

    async def _read_or_mark_damaged(self, catalog: Catalog, entry: Entry) -> None:
        try:
            await self._read(catalog, entry)
        except (ObjectDamaged, ArchiveRefused) as error:
            self.problems.append(str(error))
            try:
                await self._archive.mark_damaged(entry)
            except StoreError as failure:
                raise ArchiveRefused(f"{error}; it cannot be marked as such: {failure}") from failure
        self._done.add(entry)

    async def _read(self, catalog: Catalog, entry: Entry) -> None:
        if not isinstance(entry, BaseBackupEntry):
            await self._archive.read(entry)
            return
        await self._archive.read_base_facts(entry)
        if (backup := catalog.find_backup(entry)) is not None:
            await self._check_backup(backup)


def _has_entry_and_its_backup(catalog: Catalog, entry: Entry) -> bool:
    return entry in catalog and (not isinstance(entry, BaseBackupEntry) or catalog.find_backup(entry) is not None)


def _is_gap(entry: Entry) -> bool:
    return isinstance(entry, Chunk) and entry.start == entry.end


def _list_objects_to_verify(catalog: Catalog, histories: Iterable[History]) -> list[Entry]:
    """Return the objects that must be read to verify the restorable ranges, newest first within each history.

    Timeline forks are not included, because their names are their only content.
    """
    needed: list[Entry] = []
    for history in histories:
        newest = next(catalog.iterate_chains_to(history, None), None)
        for chain in filter(None, (newest, *reversed(catalog.list_chains(history)))):
            needed += [chain.base, *(chunk for chunk, _ in chain.chunks)]
    return list(dict.fromkeys(needed))

"""Uploads the WAL of a running PostgreSQL server to the storage target of one backup schedule.

A replication slot retains the WAL in the volume until it is uploaded. The slot is replicated with the volume, so after
a move or a failover the next node resumes where the archive ends.

The work is split into three tasks, so that a slow target cannot hide the archive's lag and deletions cannot delay
uploads. One task uploads, one polls for new commits while an upload hangs, and one periodically lists the target and
deletes expired objects.
"""

import hashlib
import math
from collections.abc import Awaitable, Callable

import msgspec
import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.encoding.timestamp import format_utc
from consensus.model.database import ARCHIVE_PERIOD_S
from runtime.backoff import Backoff
from runtime.databases.config_files import PREFIX
from runtime.databases.peer_calls import ArchiveStatus
from runtime.databases.psql_session import QueryFailed, SessionLost, describe_first_error
from runtime.databases.server import Server, WalClockReading
from runtime.databases.wal_archive import MAX_CHUNK_BYTES, WalArchive
from runtime.databases.wal_catalog import (
    BaseBackupEntry,
    BaseFacts,
    Catalog,
    Chunk,
    DamageMarker,
    Entry,
    History,
    TimelineFork,
)
from runtime.databases.wal_positions import Timeline, floor_to_segment, format_segment_name
from runtime.stores.retries import limit_retries_to_seconds
from runtime.stores.store import StoreError
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

SLOT_PREFIX = f"{PREFIX}archive_"
_POLL_S = 5.0
_RELIST_INTERVAL_S = 6 * 3600.0
_READ_BYTES = 1 << 20
"""The size of one WAL read. Decoding this much blocks the event loop for a few milliseconds."""
_DELETED = "WAL was deleted from the target, so the recovery window may have gaps"
_DAMAGED = "objects in the target are damaged, so the recovery window may have gaps"


def make_replication_slot_name(schedule: str) -> str:
    return SLOT_PREFIX + hashlib.sha256(schedule.encode()).hexdigest()[:12]


class ArchiverDeps(Struct, frozen=True, kw_only=True):
    """The values and callbacks that an `WalArchiver` needs from its node.

    Attributes:
        line: the lineage ID of the volume's data, which changes when the data is restored or rolled back.
        open_archive: opens the WAL archive. Raises StoreError.
        order_base: requests a base backup, unless one is in progress or has just failed.
        report_gap: reports a gap in the archive, given a sentence that describes it.
        renew_line: assigns a new lineage ID to the volume's data. Raises VolumeError.
        most_pending_bytes: the maximum amount of WAL to retain while the target is failing. The server's own limit also
            applies.
    """

    line: str
    base_facts: BaseFacts
    open_archive: Callable[[], WalArchive]
    order_base: Callable[[], Awaitable[None]]
    report_gap: Callable[[str], Awaitable[None]]
    renew_line: Callable[[], Awaitable[None]]
    most_pending_bytes: float = math.inf


class _TargetState:
    """The archiver's view of the backup target, valid from one listing until the next failure.

    Attributes:
        position: the WAL position up to which the target has the WAL.
        has_base: whether the target has a base backup whose WAL continues without a gap up to `position`.
        is_relisted: whether the target has been listed again since `has_base` was computed.
        until_s: the Unix time up to which all commits are archived. `complete_s` is the same moment, measured on trio's
            monotonic clock.
    """

    def __init__(self, archive: WalArchive, history: History, catalog: Catalog, timelines: list[Timeline]) -> None:
        self.archive = archive
        self.history = history
        self.catalog = catalog
        self.timelines = timelines
        self.position = 0
        self.has_base = False
        self.is_relisted = False
        self.until_s: float | None = None
        self.complete_s = -math.inf
        self.quiet = ""
        """The server's `WalClockReading.transactions` after the last marker commit, which the archiver makes before
        each upload.

        It is "" if other transactions ran during that commit. While the server still reports this value, there are no
        new commits to upload.
        """
        self.sent_s = -math.inf


class WalArchiver:
    """Uploads the WAL of one server to the target of one backup schedule.

    An archiver is replaced when the session with the server ends, or when the data's lineage or the schedule's settings
    change.

    Attributes:
        complete_s: the time on trio's clock up to which all commits can be restored from the target.
    """

    def __init__(self, schedule: str, server: Server, deps: ArchiverDeps) -> None:
        self.status = ArchiveStatus()
        self.complete_s = -math.inf
        self._slot = make_replication_slot_name(schedule)
        self._server = server
        self._segment_bytes = server.facts.segment_bytes
        self._deps = deps
        self._run: _TargetState | None = None
        self._last_run: _TargetState | None = None
        """The last view of the target. It is kept across failures, to detect objects that were lost meanwhile."""
        self._wanted = trio.Event()
        self._flushed = trio.Event()
        self._is_prune_due = trio.Event()
        self._reviewing = trio.Lock()
        self._looked_s = -math.inf
        self._needs_base = False
        self._new_bases: list[tuple[WalClockReading, WalClockReading, int, int | None]] = []

    @property
    def history_and_catalog(self) -> tuple[History, Catalog] | None:
        """The current WAL history and the catalog of the target; None while archiving is failing."""
        return None if self._run is None else (self._run.history, self._run.catalog)

    async def run(self) -> None:
        """Archive the WAL until cancelled. Raises SessionLost, wrapped in an exception group."""
        # Disable the store's retries: the archiver has its own backoff, and reports every failure.
        with limit_retries_to_seconds():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._poll_loop)
                nursery.start_soon(self._prune_loop)
                await self._upload_loop()

    async def _poll_loop(self) -> None:
        while True:
            await trio.sleep(_POLL_S)
            if (run := self._run) is not None and trio.current_time() - self._looked_s > _POLL_S:
                try:
                    await self._poll_server(run)
                except QueryFailed as error:
                    log.info("pending_wal_not_measured", slot=self._slot, reason=str(error))

    async def _prune_loop(self) -> None:
        while True:
            with trio.move_on_after(_RELIST_INTERVAL_S):
                await self._is_prune_due.wait()
            prunes, self._is_prune_due = self._is_prune_due.is_set(), trio.Event()
            try:
                await (self.prune() if prunes else self.review())
            except StoreError as error:
                # As with backups, the access key may lack delete permission. That must not stop archiving.
                log.warning("old_wal_not_deleted" if prunes else "wal_not_listed", slot=self._slot, reason=str(error))

    async def _upload_loop(self) -> None:
        pauses = Backoff(first_s=2.0, last_s=ARCHIVE_PERIOD_S)
        while True:
            is_wanted, self._wanted = self._wanted.is_set(), trio.Event()
            flushed = self._flushed
            if is_wanted:
                self._flushed = trio.Event()
            try:
                await self._upload_if_due(is_wanted)
            except (StoreError, QueryFailed, VolumeError) as error:
                await self._record_failure(str(error))
                pause_s = pauses.next_delay_s()
            else:
                pause_s = _POLL_S
                pauses.reset()
            if is_wanted:
                flushed.set()
            with trio.move_on_after(pause_s):
                await self._wanted.wait()

    async def flush(self) -> None:
        """Trigger an upload of all commits so far, and wait for the attempt. `status` shows the result."""
        self._wanted.set()
        await self._flushed.wait()

    async def read_wal_clock(self) -> WalClockReading | None:
        """Return the server's WAL position and time, for a base backup; None if the query fails."""
        try:
            return await self._server.read_wal_clock()
        except (QueryFailed, SessionLost) as error:
            log.warning("backup_is_no_base", reason=str(error))
        return None

    async def measure_database_bytes(self) -> int | None:
        """Return the total size of the server's databases in bytes; None if the query fails."""
        size_bytes = None
        try:
            size_bytes = await self._server.measure_size()
        except* (QueryFailed, SessionLost) as errors:
            log.info("database_not_measured", reason=describe_first_error(errors))
        return size_bytes

    async def is_database_empty(self) -> bool:
        """Return whether the server has no tables; False if the query fails."""
        try:
            return not await self._server.has_user_tables()
        except (QueryFailed, SessionLost) as error:
            log.info("database_not_measured", reason=str(error))
        return False

    def register_base_backup(
        self, before: WalClockReading, after: WalClockReading, number: int, size_bytes: int | None = None
    ) -> None:
        """Register the stored backup `number` as a base backup.

        Its snapshot was taken between the moments `before` and `after`.
        """
        self._new_bases.append((before, after, number, size_bytes))
        self._wanted.set()

    def request_review(self) -> None:
        """Review and prune the target soon, because a verification on another node may have marked damage."""
        self._is_prune_due.set()

    async def review(self) -> str:
        """List the target again while uploads continue, and report any lost objects as a gap.

        Returns a sentence that describes the loss, or "" if nothing was lost. Raises StoreError.
        """
        async with self._reviewing:
            if (run := self._run) is None:
                return ""
            known = set(run.catalog.list_entries(run.history))
            listed = await run.archive.read_catalog()
            lost = await trio.to_thread.run_sync(listed.list_lost_entries, run.history, known)
            listed.merge_newer_entries(
                [each for each in run.catalog.list_entries(run.history) if each not in known], run.catalog
            )
            run.catalog, run.is_relisted = listed, True
            if not lost:
                return ""
            gap = _describe_lost_archive_objects(listed, lost)
            await self._report_gap(gap)
            self._wanted.set()
            return gap

    async def prune(self) -> None:
        """Delete the archive objects that only expired backups needed. Raises StoreError."""
        await self.review()
        if (run := self._run) is None:
            return
        async with self._reviewing:
            expired = await trio.to_thread.run_sync(run.catalog.list_expired, run.history)
            for each in expired:
                if not isinstance(each, DamageMarker):
                    run.catalog.discard(each)
        await run.archive.remove(expired)

    async def _report_gap(self, gap: str) -> None:
        self._needs_base = True
        await self._deps.report_gap(gap)

    async def _record_failure(self, problem: str) -> None:
        if not self.status.problem:
            log.warning("wal_not_archived", slot=self._slot, reason=problem)
        self._run, pending_bytes = None, self.status.pending_bytes
        try:
            pending_bytes = (await self._server.read_wal_clock()).flushed - await self._server.ensure_slot(self._slot)
            if pending_bytes > self._deps.most_pending_bytes:
                await self._server.drop_slots(self._slot)
        except QueryFailed as error:
            log.info("pending_wal_not_measured", slot=self._slot, reason=str(error))
        self.status = ArchiveStatus(until_s=self.status.until_s, pending_bytes=pending_bytes, problem=problem)

    async def _upload_if_due(self, is_wanted: bool) -> None:
        run = self._run or await self._load_target_state()
        has_new_base = await self._write_base_backup_records(run)
        if run.is_relisted:
            await self._recheck_base_backup(run)
        now = await self._poll_server(run)
        is_due = now.transactions != run.quiet and trio.current_time() - run.sent_s >= ARCHIVE_PERIOD_S
        if is_wanted or is_due or now.flushed - run.position >= 2 * MAX_CHUNK_BYTES:
            await self._upload_pending_wal(run, now)
            run.has_base = run.has_base or await trio.to_thread.run_sync(_has_usable_base_backup, run)
        self._run = run
        self._update_status(run, now)
        if has_new_base:
            self._is_prune_due.set()
        if self._needs_base or not run.has_base:
            await self._deps.order_base()

    async def _recheck_base_backup(self, run: _TargetState) -> None:
        had_base, run.is_relisted = run.has_base, False
        run.has_base = await trio.to_thread.run_sync(_has_usable_base_backup, run)
        if had_base and not run.has_base and not self._needs_base:
            await self._report_gap("the base backups for its newest commits were deleted from the target")
        await self._rewind_if_no_base_backup(run)

    async def _poll_server(self, run: _TargetState) -> WalClockReading:
        """Query the server's WAL position, and update the status.

        If there are no new commits, the archive counts as complete up to now.
        """
        looked_s = self._looked_s = trio.current_time()
        now = await self._server.read_wal_clock()
        if now.transactions == run.quiet:
            run.until_s, run.complete_s = now.at_s, looked_s
        if run is self._run:
            self._update_status(run, now)
        return now

    def _update_status(self, run: _TargetState, now: WalClockReading) -> None:
        pending_bytes = 0 if run.until_s == now.at_s else max(0, now.flushed - run.position)
        self.status = ArchiveStatus(until_s=run.until_s if run.has_base else None, pending_bytes=pending_bytes)
        if run.has_base:
            self.complete_s = max(self.complete_s, run.complete_s)

    async def _load_target_state(self) -> _TargetState:
        """List the target, and determine the WAL position at which to resume uploading."""
        # Create the slot first, so that the server retains its WAL even while the target is unreachable.
        kept_from = floor_to_segment(await self._server.ensure_slot(self._slot), self._segment_bytes)
        archive, timelines = self._deps.open_archive(), await self._server.list_timelines()
        history = await archive.name_history(self._deps.line, self._server.facts.system)
        await archive.prepare()
        run = _TargetState(archive, history, await archive.read_catalog(), timelines)
        await archive.exclude_unreadable_tail(run.catalog, history, kept_from)
        gap = await trio.to_thread.run_sync(self._set_resume_position, run, kept_from)
        self._last_run = run
        if run.position > (await self._server.read_wal_clock()).flushed:
            await self._deps.renew_line()
            raise VolumeError("the data was reverted to an earlier state, which starts a new archive")
        if gap:
            await self._report_gap(gap)
        await self._rewind_if_no_base_backup(run)
        return run

    async def _rewind_if_no_base_backup(self, run: _TargetState) -> None:
        """Rewind the upload position to the start of the oldest retained segment if there is no base backup.

        A new base backup needs the whole segment in which it starts, and an idle server may stay in one segment for
        days.
        """
        if not run.has_base:
            kept_from = floor_to_segment(await self._server.ensure_slot(self._slot), self._segment_bytes)
            run.position, run.quiet, run.sent_s = min(run.position, kept_from), "", -math.inf

    async def _write_base_backup_records(self, run: _TargetState) -> bool:
        """Write a `BaseBackupEntry` object for each newly registered base backup. Return whether there were any."""
        has_any = bool(self._new_bases)
        while self._new_bases:
            first, last, number, size_bytes = self._new_bases[0]
            start, at_ms = floor_to_segment(first.flushed, self._segment_bytes), math.ceil(last.at_s * 1000)
            base = BaseBackupEntry(run.history, run.timelines[-1].number, start, last.inserted, at_ms, number)
            await run.archive.write(base, msgspec.json.encode(replace(self._deps.base_facts, size_bytes=size_bytes)))
            backups = await run.archive.list_base_backups()
            run.catalog.add_backups(backups)
            run.catalog.add(base)
            del self._new_bases[0]
            self._needs_base, run.quiet, run.sent_s = False, "", -math.inf
        return has_any

    def _set_resume_position(self, run: _TargetState, kept_from: int) -> str:
        """Set `position` and `has_base` of `run` from the target's catalog, and check for a new gap.

        Returns a sentence that describes the gap, or "" if there is none.
        """
        ends, limit, archived = run.catalog.map_timeline_ends(run.history), math.inf, None
        for timeline in reversed(run.timelines):
            if timeline.number in ends:
                archived = int(min(ends[timeline.number], limit))
                break
            limit = floor_to_segment(timeline.begin, self._segment_bytes)
        run.position = kept_from if archived is None else max(archived, kept_from)
        run.has_base = _has_usable_base_backup(run)
        last_ms = max((chain.until_ms for chain in run.catalog.list_chains(run.history)), default=0)
        since = f" after {format_utc(last_ms / 1000)}" if last_ms else ""
        if archived is not None and archived < kept_from:
            return (
                f"the server no longer had WAL that the target lacks, so some points in time{since} cannot be restored"
            )
        if self._last_run is None:
            # A new archiver has no earlier listing to compare with, but can detect WAL that no longer connects to a
            # base backup.
            is_cut = last_ms > 0 and not run.has_base
            return (_DAMAGED if run.catalog.damaged else _DELETED) if is_cut else ""
        lost = run.catalog.list_lost_entries(run.history, self._last_run.catalog.list_entries(run.history))
        return _describe_lost_archive_objects(run.catalog, lost) if lost else ""

    async def _write_archive_object(self, run: _TargetState, entry: Entry, data: bytes) -> None:
        await run.archive.write(entry, data)
        if entry in run.catalog.damaged:
            await run.archive.remove([DamageMarker(entry)])
            run.catalog.damaged.discard(entry)
        run.catalog.add(entry)

    async def _upload_pending_wal(self, run: _TargetState, before: WalClockReading) -> None:
        """Upload the WAL that contains all commits up to the moment `before`."""
        before_s = self._looked_s
        await self._server.commit_mark()
        after, until_ms = await self._server.read_wal_clock(), math.floor(before.at_s * 1000)
        while run.position < after.flushed:
            timeline, limit = self._locate_timeline(run, run.position)
            end = int(min(run.position + MAX_CHUNK_BYTES, limit, after.flushed))
            chunk = Chunk(run.history, timeline, run.position, end, until_ms if end == after.flushed else 0)
            await self._write_archive_object(run, chunk, await self._read_wal(chunk))
            run.position = end
            await self._server.advance_slot(self._slot, end)
        # Write the forks after the WAL: until a timeline has archived WAL, the last seconds are restored from its
        # parent.
        for each in run.timelines[1:]:
            fork = TimelineFork(run.history, each, floor_to_segment(each.begin, self._segment_bytes))
            if fork not in run.catalog:
                await self._write_archive_object(run, fork, b"")
        run.until_s, run.complete_s, run.sent_s = before.at_s, before_s, trio.current_time()
        run.quiet = after.transactions if _is_only_marker_commit(before.transactions, after.transactions) else ""

    def _locate_timeline(self, run: _TargetState, position: int) -> tuple[int, float]:
        """Return the timeline whose WAL files contain `position`, and the position where the next takes over."""
        limit = math.inf
        for timeline in reversed(run.timelines):
            if (start := floor_to_segment(timeline.begin, self._segment_bytes)) <= position:
                break
            limit = start
        return timeline.number, limit

    async def _read_wal(self, chunk: Chunk) -> bytes:
        data = bytearray()
        while (position := chunk.start + len(data)) < chunk.end:
            offset = position % self._segment_bytes
            size = min(_READ_BYTES, chunk.end - position, self._segment_bytes - offset)
            name = format_segment_name(chunk.timeline, position, self._segment_bytes)
            piece = await self._server.read_file(f"pg_wal/{name}", offset, size)
            if len(piece) != size:
                raise QueryFailed(f"its file {name} is too short")
            data += piece
        return bytes(data)


def _has_usable_base_backup(run: _TargetState) -> bool:
    children = {each.parent: each.begin for each in run.timelines}
    return any(
        # Check against the server's timelines, because the `TimelineFork` object may not be uploaded yet.
        chain.end[1] >= run.position and chain.base.end <= children.get(chain.base.timeline, math.inf)
        for chain in run.catalog.list_chains(run.history)
    )


def _describe_lost_archive_objects(catalog: Catalog, lost: list[Entry]) -> str:
    return _DAMAGED if catalog.damaged.issuperset(lost) else _DELETED


def _is_only_marker_commit(before: str, after: str) -> bool:
    """Return whether exactly one transaction, the archiver's marker commit, ran between two snapshots.

    The snapshots have PostgreSQL's form ``xmin:xmax:running``.
    """
    first = before.partition(":")[0]
    return first.isdecimal() and (before, after) == (f"{first}:{first}:", f"{int(first) + 1}:{int(first) + 1}:")

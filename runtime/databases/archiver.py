"""Sends the WAL of a running server to the target of one backup schedule.

A replication slot keeps the WAL in the volume until the target has it. The slot is copied with the volume, so after a
move or a failover the next node goes on where the target ends.

Three tasks share the work, so that a slow target hides nothing and deletions delay nothing: one uploads, one watches
for new commits while an upload hangs, and one lists the target again and deletes expired objects.
"""

from __future__ import annotations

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
from runtime.databases.archive import MOST_CHUNK_BYTES, WalArchive
from runtime.databases.catalog import Base, BaseFacts, Catalog, Chunk, Damage, Entry, Fork, History
from runtime.databases.positions import Timeline, floor_to_segment, name_segment
from runtime.databases.server import Moment, Server
from runtime.databases.services import ArchiveStatus
from runtime.databases.session import QueryFailed, SessionLost, describe_first
from runtime.databases.settings import PREFIX
from runtime.volumes.backups.retries import fail_fast
from runtime.volumes.backups.store import StoreError
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

SLOTS = f"{PREFIX}archive_"
_LOOK_S = 5.0
_LIST_AGAIN_S = 6 * 3600.0
_READ_BYTES = 1 << 20
"""So much takes the event loop a few milliseconds to decode."""
_DELETED = "WAL was deleted from the target, so the recovery window may have gaps"
_DAMAGED = "objects in the target are damaged, so the recovery window may have gaps"


def name_slot(schedule: str) -> str:
    return SLOTS + hashlib.sha256(schedule.encode()).hexdigest()[:12]


class ArchiverDeps(Struct, frozen=True, kw_only=True):
    """What an archiver needs of its node.

    Attributes:
        line: that of the volume's data.
        open_archive: raises StoreError.
        order_base: asks for a backup, unless one runs or has just failed.
        report_gap: takes a sentence about a gap that was found.
        renew_line: gives the volume's data a new line. Raises VolumeError.
        most_pending_bytes: the WAL that may wait for a target that fails, beside the server's own limit.
    """

    line: str
    base_facts: BaseFacts
    open_archive: Callable[[], WalArchive]
    order_base: Callable[[], Awaitable[None]]
    report_gap: Callable[[str], Awaitable[None]]
    renew_line: Callable[[], Awaitable[None]]
    most_pending_bytes: float = math.inf


class _Run:
    """What is known of the target, from one listing until the next failure.

    Attributes:
        position: up to which the WAL is in the target.
        has_base: whether a base backup leads to `position` without a gap.
        is_relisted: whether the target was listed again since `has_base` was determined.
        until_s: up to which time the target has all commits. `complete_s` is the same time by trio's clock.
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
        """The server's `Moment.transactions` if it has committed nothing since the last mark."""
        self.sent_s = -math.inf


class Archiver:
    """Lasts as long as the session with the server, the line of its data, and the settings of the schedule.

    Attributes:
        complete_s: by trio's clock, up to which time all commits can be restored from the target.
    """

    def __init__(self, schedule: str, server: Server, deps: ArchiverDeps) -> None:
        self.status = ArchiveStatus()
        self.complete_s = -math.inf
        self._slot = name_slot(schedule)
        self._server = server
        self._segment_bytes = server.facts.segment_bytes
        self._deps = deps
        self._run: _Run | None = None
        self._last_run: _Run | None = None
        """Knows what the target should have. It outlasts failures, during which objects may go."""
        self._wanted = trio.Event()
        self._flushed = trio.Event()
        self._has_new_base = trio.Event()
        self._reviewing = trio.Lock()
        self._looked_s = -math.inf
        self._needs_base = False
        self._new_bases: list[tuple[Moment, Moment, int, int | None]] = []

    @property
    def listing(self) -> tuple[History, Catalog] | None:
        """The present history and all that the target has; None while it fails."""
        return None if self._run is None else (self._run.history, self._run.catalog)

    async def run(self) -> None:
        """Run until cancelled. Raises SessionLost, in an exception group."""
        # The archiver retries by its own schedule, and shows each failure.
        with fail_fast():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_looking)
                nursery.start_soon(self._keep_pruning)
                await self._keep_sending()

    async def _keep_looking(self) -> None:
        while True:
            await trio.sleep(_LOOK_S)
            if (run := self._run) is not None and trio.current_time() - self._looked_s > _LOOK_S:
                try:
                    await self._look(run)
                except QueryFailed as error:
                    log.info("pending_wal_not_measured", slot=self._slot, reason=str(error))

    async def _keep_pruning(self) -> None:
        while True:
            with trio.move_on_after(_LIST_AGAIN_S):
                await self._has_new_base.wait()
            has_new_base, self._has_new_base = self._has_new_base.is_set(), trio.Event()
            try:
                await (self.prune() if has_new_base else self.review())
            except StoreError as error:
                # As for backups, a key may lack the permission to delete. That must not stop the archive.
                log.warning(
                    "old_wal_not_deleted" if has_new_base else "wal_not_listed", slot=self._slot, reason=str(error)
                )

    async def _keep_sending(self) -> None:
        pauses = Backoff(first_s=2.0, last_s=ARCHIVE_PERIOD_S)
        while True:
            is_wanted, self._wanted = self._wanted.is_set(), trio.Event()
            flushed = self._flushed
            if is_wanted:
                self._flushed = trio.Event()
            try:
                await self._step(is_wanted)
            except (StoreError, QueryFailed, VolumeError) as error:
                await self._note_failure(str(error))
                pause_s = pauses.next_s()
            else:
                pause_s = _LOOK_S
                pauses.reset()
            if is_wanted:
                flushed.set()
            with trio.move_on_after(pause_s):
                await self._wanted.wait()

    async def flush(self) -> None:
        """Return after an attempt to send all commits up to now. `status` has its result."""
        self._wanted.set()
        await self._flushed.wait()

    async def read_moment(self) -> Moment | None:
        """Return the server's position for a base backup; None if it does not answer."""
        try:
            return await self._server.read_moment()
        except (QueryFailed, SessionLost) as error:
            log.warning("backup_is_no_base", reason=str(error))
        return None

    async def measure_size(self) -> int | None:
        """Return the size of the server's databases in bytes; None if it does not answer."""
        size_bytes = None
        try:
            size_bytes = await self._server.measure_size()
        except* (QueryFailed, SessionLost) as errors:
            log.info("database_not_measured", reason=describe_first(errors))
        return size_bytes

    async def is_empty(self) -> bool:
        """Return whether the server is known to have no tables."""
        try:
            return not await self._server.has_tables()
        except (QueryFailed, SessionLost) as error:
            log.info("database_not_measured", reason=str(error))
        return False

    def add_base(self, before: Moment, after: Moment, number: int, size_bytes: int | None = None) -> None:
        """Note that the stored backup `number` has a snapshot from between two moments."""
        self._new_bases.append((before, after, number, size_bytes))
        self._wanted.set()

    async def review(self) -> str:
        """List the target again, beside the uploads, and report the objects that it has lost. Raises StoreError.

        Returns a sentence about these; "" if there are none.
        """
        async with self._reviewing:
            if (run := self._run) is None:
                return ""
            known = set(run.catalog.list_entries(run.history))
            listed = await run.archive.read_catalog()
            lost = await trio.to_thread.run_sync(listed.list_lost, run.history, known)
            listed.adopt([each for each in run.catalog.list_entries(run.history) if each not in known], run.catalog)
            run.catalog, run.is_relisted = listed, True
            if not lost:
                return ""
            gap = _describe_loss(listed, lost)
            await self._report_gap(gap)
            self._wanted.set()
            return gap

    async def prune(self) -> None:
        """Delete the objects that only expired backups need. Raises StoreError."""
        await self.review()
        if (run := self._run) is None:
            return
        async with self._reviewing:
            expired = await trio.to_thread.run_sync(run.catalog.list_expired, run.history)
            for each in expired:
                if not isinstance(each, Damage):
                    run.catalog.discard(each)
        await run.archive.remove(expired)

    async def _report_gap(self, gap: str) -> None:
        self._needs_base = True
        await self._deps.report_gap(gap)

    async def _note_failure(self, problem: str) -> None:
        if not self.status.problem:
            log.warning("wal_not_archived", slot=self._slot, reason=problem)
        self._run, pending_bytes = None, self.status.pending_bytes
        try:
            pending_bytes = (await self._server.read_moment()).flushed - await self._server.provide_slot(self._slot)
            if pending_bytes > self._deps.most_pending_bytes:
                await self._server.drop_slots(self._slot)
        except QueryFailed as error:
            log.info("pending_wal_not_measured", slot=self._slot, reason=str(error))
        self.status = ArchiveStatus(until_s=self.status.until_s, pending_bytes=pending_bytes, problem=problem)

    async def _step(self, is_wanted: bool) -> None:
        run = self._run or await self._list()
        has_new_base = await self._record_bases(run)
        if run.is_relisted:
            await self._check_base(run)
        now = await self._look(run)
        is_due = now.transactions != run.quiet and trio.current_time() - run.sent_s >= ARCHIVE_PERIOD_S
        if is_wanted or is_due or now.flushed - run.position >= 2 * MOST_CHUNK_BYTES:
            await self._send(run, now)
            run.has_base = run.has_base or await trio.to_thread.run_sync(_has_base, run)
        self._run = run
        self._update_status(run, now)
        if has_new_base:
            self._has_new_base.set()
        if self._needs_base or not run.has_base:
            await self._deps.order_base()

    async def _check_base(self, run: _Run) -> None:
        had_base, run.is_relisted = run.has_base, False
        run.has_base = await trio.to_thread.run_sync(_has_base, run)
        if had_base and not run.has_base and not self._needs_base:
            await self._report_gap("the base backups for its newest commits were deleted from the target")
        await self._rewind(run)

    async def _look(self, run: _Run) -> Moment:
        """Read the server's position. If it has committed nothing new, the target is complete up to now."""
        looked_s = self._looked_s = trio.current_time()
        now = await self._server.read_moment()
        if now.transactions == run.quiet:
            run.until_s, run.complete_s = now.at_s, looked_s
        if run is self._run:
            self._update_status(run, now)
        return now

    def _update_status(self, run: _Run, now: Moment) -> None:
        pending_bytes = 0 if run.until_s == now.at_s else max(0, now.flushed - run.position)
        self.status = ArchiveStatus(until_s=run.until_s if run.has_base else None, pending_bytes=pending_bytes)
        if run.has_base:
            self.complete_s = max(self.complete_s, run.complete_s)

    async def _list(self) -> _Run:
        """Find out where the target ends."""
        # First of all, so that no WAL goes while the target is away.
        kept_from = floor_to_segment(await self._server.provide_slot(self._slot), self._segment_bytes)
        archive, timelines = self._deps.open_archive(), await self._server.list_timelines()
        history = await archive.name_history(self._deps.line, self._server.facts.system)
        await archive.prepare()
        run = _Run(archive, history, await archive.read_catalog(), timelines)
        gap = await trio.to_thread.run_sync(self._find_position, run, kept_from)
        self._last_run = run
        if run.position > (await self._server.read_moment()).flushed:
            await self._deps.renew_line()
            raise VolumeError("the data was reverted to an earlier state, which starts a new archive")
        if gap:
            await self._report_gap(gap)
        await self._rewind(run)
        return run

    async def _rewind(self, run: _Run) -> None:
        """Without a base, send the server's oldest segment again, from its beginning.

        A new base needs the whole segment in which it begins, and a quiet server may stay in one for days.
        """
        if not run.has_base:
            kept_from = floor_to_segment(await self._server.provide_slot(self._slot), self._segment_bytes)
            run.position, run.quiet, run.sent_s = min(run.position, kept_from), "", -math.inf

    async def _record_bases(self, run: _Run) -> bool:
        """Write the objects of new base backups. Returns whether there were any."""
        has_any = bool(self._new_bases)
        while self._new_bases:
            first, last, number, size_bytes = self._new_bases[0]
            start, at_ms = floor_to_segment(first.flushed, self._segment_bytes), math.ceil(last.at_s * 1000)
            base = Base(run.history, run.timelines[-1].number, start, last.inserted, at_ms, number)
            await run.archive.write(base, msgspec.json.encode(replace(self._deps.base_facts, size_bytes=size_bytes)))
            backups = await run.archive.list_backups()
            run.catalog.add_backups(backups)
            run.catalog.add(base)
            del self._new_bases[0]
            self._needs_base, run.quiet, run.sent_s = False, "", -math.inf
        return has_any

    def _find_position(self, run: _Run, kept_from: int) -> str:
        """Set `position` and `has_base`. Returns a sentence about a new gap; "" if there is none."""
        ends, limit, archived = run.catalog.map_ends(run.history), math.inf, None
        for timeline in reversed(run.timelines):
            if timeline.number in ends:
                archived = int(min(ends[timeline.number], limit))
                break
            limit = floor_to_segment(timeline.begin, self._segment_bytes)
        run.position = kept_from if archived is None else max(archived, kept_from)
        run.has_base = _has_base(run)
        last_ms = max((chain.until_ms for chain in run.catalog.list_chains(run.history)), default=0)
        since = f" after {format_utc(last_ms / 1000)}" if last_ms else ""
        if archived is not None and archived < kept_from:
            return (
                f"the server no longer had WAL that the target lacks, so some points in time{since} cannot be restored"
            )
        if self._last_run is None:
            # A new archiver knows no earlier listing, but sees WAL that no base leads to any more.
            is_cut = last_ms > 0 and not run.has_base
            return (_DAMAGED if run.catalog.damaged else _DELETED) if is_cut else ""
        lost = run.catalog.list_lost(run.history, self._last_run.catalog.list_entries(run.history))
        return _describe_loss(run.catalog, lost) if lost else ""

    async def _write(self, run: _Run, entry: Entry, data: bytes) -> None:
        await run.archive.write(entry, data)
        if entry in run.catalog.damaged:
            await run.archive.remove([Damage(entry)])
            run.catalog.damaged.discard(entry)
        run.catalog.add(entry)

    async def _send(self, run: _Run, before: Moment) -> None:
        """Send the WAL with all commits up to the moment `before`."""
        before_s = self._looked_s
        await self._server.commit_mark()
        after, until_ms = await self._server.read_moment(), math.floor(before.at_s * 1000)
        while run.position < after.flushed:
            timeline, limit = self._locate(run, run.position)
            end = int(min(run.position + MOST_CHUNK_BYTES, limit, after.flushed))
            chunk = Chunk(run.history, timeline, run.position, end, until_ms if end == after.flushed else 0)
            await self._write(run, chunk, await self._read_wal(chunk))
            run.position = end
            await self._server.advance_slot(self._slot, end)
        # After the WAL: until a timeline has some, the last seconds are restored from its parent.
        for each in run.timelines[1:]:
            fork = Fork(run.history, each, floor_to_segment(each.begin, self._segment_bytes))
            if fork not in run.catalog:
                await self._write(run, fork, b"")
        run.until_s, run.complete_s, run.sent_s = before.at_s, before_s, trio.current_time()
        run.quiet = after.transactions if _is_only_mark(before.transactions, after.transactions) else ""

    def _locate(self, run: _Run, position: int) -> tuple[int, float]:
        """Return the timeline whose files have the position, and up to which position they count."""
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
            name = name_segment(chunk.timeline, position, self._segment_bytes)
            piece = await self._server.read_file(f"pg_wal/{name}", offset, size)
            if len(piece) != size:
                raise QueryFailed(f"its file {name} is too short")
            data += piece
        return bytes(data)


def _has_base(run: _Run) -> bool:
    children = {each.parent: each.begin for each in run.timelines}
    return any(
        # The fork may not be in the target yet.
        chain.end[1] >= run.position and chain.base.end <= children.get(chain.base.timeline, math.inf)
        for chain in run.catalog.list_chains(run.history)
    )


def _describe_loss(catalog: Catalog, lost: list[Entry]) -> str:
    return _DAMAGED if catalog.damaged.issuperset(lost) else _DELETED


def _is_only_mark(before: str, after: str) -> bool:
    """Return whether just one transaction lies between two snapshots, which have the form ``xmin:xmax:running``."""
    first = before.partition(":")[0]
    return first.isdecimal() and (before, after) == (f"{first}:{first}:", f"{int(first) + 1}:{int(first) + 1}:")

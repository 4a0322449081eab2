"""Sends the WAL of a running server to the target of one backup schedule.

A replication slot keeps the WAL in the volume until the target has it. The slot is copied with the volume, so after a
move or a failover the next node goes on where the target ends.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Awaitable, Callable

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from runtime.backoff import Backoff
from runtime.databases.archive import MOST_CHUNK_BYTES, WalArchive
from runtime.databases.catalog import Base, BaseFacts, Catalog, Chunk, Entry, Fork, History
from runtime.databases.positions import Timeline, floor_to_segment, name_segment
from runtime.databases.server import Moment, Server
from runtime.databases.services import ArchiveStatus
from runtime.databases.session import QueryFailed, SessionLost
from runtime.databases.settings import PREFIX
from runtime.volumes.backups.store import StoreError
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

PERIOD_S = 30.0
"""How often new commits are sent. A shorter time makes more objects, all of which a restore must list."""
SLOTS = f"{PREFIX}archive_"
_LOOK_S = 5.0
_LIST_AGAIN_S = 6 * 3600.0
_READ_BYTES = 1 << 20
"""So much takes the event loop a few milliseconds to decode."""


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
        until_s: up to which time the target has all commits.
    """

    def __init__(self, archive: WalArchive, history: History, catalog: Catalog, timelines: list[Timeline]) -> None:
        self.archive = archive
        self.history = history
        self.catalog = catalog
        self.timelines = timelines
        self.listed_s = trio.current_time()
        self.position = 0
        self.has_base = False
        self.until_s: float | None = None
        self.quiet = ""
        """The server's `Moment.transactions` if it has committed nothing since the last mark."""
        self.sent_s = -math.inf


class Archiver:
    """Lasts as long as the session with the server, the line of its data, and the settings of the schedule."""

    def __init__(self, schedule: str, server: Server, deps: ArchiverDeps) -> None:
        self.status = ArchiveStatus()
        self._slot = name_slot(schedule)
        self._server = server
        self._segment_bytes = server.facts.segment_bytes
        self._deps = deps
        self._run: _Run | None = None
        self._catalog: Catalog | None = None
        """What the target should have. It outlasts failures, during which objects may go."""
        self._wanted = trio.Event()
        self._flushed = trio.Event()
        self._new_bases: list[tuple[Moment, Moment, int]] = []

    @property
    def listing(self) -> tuple[History, Catalog] | None:
        """The present history and all that the target has; None while it fails."""
        return None if self._run is None else (self._run.history, self._run.catalog)

    async def run(self) -> None:
        """Run until cancelled. Raises SessionLost."""
        pauses = Backoff(first_s=2.0, last_s=PERIOD_S)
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

    def add_base(self, before: Moment, after: Moment, number: int) -> None:
        """Note that the stored backup `number` has a snapshot from between two moments."""
        self._new_bases.append((before, after, number))
        self._wanted.set()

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
        run = self._run
        if run is None or self._new_bases or trio.current_time() - run.listed_s > _LIST_AGAIN_S:
            run = await self._list()
        now = await self._server.read_moment()
        is_due = now.transactions != run.quiet and trio.current_time() - run.sent_s >= PERIOD_S
        if is_wanted or is_due or now.flushed - run.position >= 2 * MOST_CHUNK_BYTES:
            await self._send(run, now)
        elif now.transactions == run.quiet:
            run.until_s = now.at_s
        self._run = run
        pending_bytes = 0 if run.until_s == now.at_s else max(0, now.flushed - run.position)
        self.status = ArchiveStatus(until_s=run.until_s if run.has_base else None, pending_bytes=pending_bytes)
        if not run.has_base:
            await self._deps.order_base()

    async def _list(self) -> _Run:
        """Find out where the target ends, record new base backups, and delete the WAL of those that have expired."""
        # First of all, so that no WAL goes while the target is away.
        kept_from = floor_to_segment(await self._server.provide_slot(self._slot), self._segment_bytes)
        archive, timelines = self._deps.open_archive(), await self._server.list_timelines()
        history = await archive.name_history(self._deps.line, self._server.facts.system)
        await archive.prepare()
        has_new_base = bool(self._new_bases)
        while self._new_bases:
            first, last, number = self._new_bases[0]
            start, at_ms = floor_to_segment(first.flushed, self._segment_bytes), math.ceil(last.at_s * 1000)
            base = Base(history, timelines[-1].number, start, last.inserted, at_ms, number)
            await archive.write(base, msgspec.json.encode(self._deps.base_facts))
            del self._new_bases[0]
        run = _Run(archive, history, await archive.read_catalog(), timelines)
        gap = await trio.to_thread.run_sync(self._find_position, run, kept_from)
        self._catalog = run.catalog
        if run.position > (await self._server.read_moment()).flushed:
            await self._deps.renew_line()
            raise VolumeError("the data went back to an earlier state, and begins a new archive")
        if gap:
            await self._deps.report_gap(gap)
        if has_new_base:
            await self._remove_expired(run)
        return run

    def _find_position(self, run: _Run, kept_from: int) -> str:
        """Set `position` and `has_base`. Returns a sentence about a new gap; "" if there is none."""
        ends, limit, archived = run.catalog.map_ends(run.history), math.inf, None
        for timeline in reversed(run.timelines):
            if timeline.number in ends:
                archived = int(min(ends[timeline.number], limit))
                break
            limit = floor_to_segment(timeline.begin, self._segment_bytes)
        run.position = kept_from if archived is None else max(archived, kept_from)
        chains = run.catalog.list_chains(run.history)
        children = {each.parent: each.begin for each in run.timelines}
        run.has_base = any(
            # The fork may not be in the target yet.
            chain.end[1] >= run.position and chain.base.end <= children.get(chain.base.timeline, math.inf)
            for chain in chains
        )
        last_ms = max((chain.until_ms for chain in chains), default=0)
        since = f" after {format_utc(last_ms / 1000)}" if last_ms else ""
        if archived is not None and archived < kept_from:
            return f"the server no longer had WAL that the target lacks, so some times{since} cannot be restored"
        known: list[Entry] = [] if self._catalog is None else self._catalog.list_entries(run.history)
        # A new archiver knows no earlier listing, but sees WAL that no base leads to any more.
        is_cut = self._catalog is None and last_ms > 0 and not run.has_base
        if is_cut or any(entry not in run.catalog for entry in known):
            return "WAL was deleted from the target, so some times cannot be restored"
        return ""

    async def _remove_expired(self, run: _Run) -> None:
        expired = await trio.to_thread.run_sync(run.catalog.list_expired, run.history)
        try:
            for entry in expired:
                await run.archive.remove(entry)
                run.catalog.discard(entry)
        except StoreError as error:
            # As for backups, a key may lack the right to delete. That must not stop the archive.
            log.warning("old_wal_not_deleted", slot=self._slot, reason=str(error))

    async def _send(self, run: _Run, before: Moment) -> None:
        """Send the WAL with all commits up to the moment `before`."""
        await self._server.commit_mark()
        after, until_ms = await self._server.read_moment(), math.floor(before.at_s * 1000)
        while run.position < after.flushed:
            timeline, limit = self._locate(run, run.position)
            end = int(min(run.position + MOST_CHUNK_BYTES, limit, after.flushed))
            chunk = Chunk(run.history, timeline, run.position, end, until_ms if end == after.flushed else 0)
            await run.archive.write(chunk, await self._read_wal(chunk))
            run.catalog.add(chunk)
            run.position = end
            await self._server.advance_slot(self._slot, end)
        # After the WAL: until a timeline has some, the last seconds are restored from its parent.
        for each in run.timelines[1:]:
            fork = Fork(run.history, each, floor_to_segment(each.begin, self._segment_bytes))
            if fork not in run.catalog:
                await run.archive.write(fork, b"")
                run.catalog.add(fork)
        run.until_s, run.sent_s = before.at_s, trio.current_time()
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


def _is_only_mark(before: str, after: str) -> bool:
    """Return whether just one transaction lies between two snapshots, which have the form ``xmin:xmax:running``."""
    first = before.partition(":")[0]
    return first.isdecimal() and (before, after) == (f"{first}:{first}:", f"{int(first) + 1}:{int(first) + 1}:")

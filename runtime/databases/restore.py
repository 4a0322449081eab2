"""Point-in-time recovery for PostgreSQL: build a new volume copy from a base backup and archived WAL.

A *chain* is a base backup with the unbroken WAL that follows it. A *history* is the set of chains from one continuous
life of the data, and a *span* is the time range that a chain can restore.
"""

import dataclasses
import heapq
import math
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

import trio
from msgspec.structs import replace

from consensus import clock
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import MIGRATION_RECORDS
from consensus.model.app_spec import AppSpec
from consensus.model.database import DataFacts, ServerImage
from consensus.model.migration_record import MigrationRecords, rewind_records
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.sizes_and_durations import format_size
from consensus.queries.backups.backup_checks import list_damaged_points
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.backups.wal_archives import list_readable_wal_archives
from consensus.queries.namespace_ownership import belongs_to_current_owner, has_earlier_owners
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.queries.volumes.databases import apply_server_image, find_line_migrations, read_server_image
from consensus.store.state import State
from runtime.databases.archive_inventory import (
    ArchiveInspector,
    ArchiveInventory,
    ScheduleArchive,
    describe_history_origin,
    describe_time_range,
    format_schedule_problems,
    format_utc_second,
)
from runtime.databases.history_selection import TIME_TOLERANCE_S, HistoryChoice, RestorableSpan, choose_history
from runtime.databases.peer_calls import Ranges, Restored, RestoreRequest, TimeRange
from runtime.databases.wal_archive import ObjectDamaged, OpenArchive
from runtime.databases.wal_archiver import WalArchiver
from runtime.databases.wal_catalog import BaseFacts, Chunk, RestoreChain
from runtime.databases.wal_positions import format_position, format_timeline_history, name_history, parse_position
from runtime.databases.wal_segments import SegmentLayout
from runtime.databases.workbench import ROOT, Workbench, get_path_in_helper_container
from runtime.node import disks
from runtime.stores.store import StoreError
from runtime.volumes.data import VolumeData
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.results import (
    ArchiveRefused,
    BackupMissing,
    BackupStoreFailed,
    DatabaseFailed,
    VolumeStorageFull,
)

_PARALLEL_READS = 4
_SPARE_BYTES = 512 << 20
"""The disk space that a restore leaves free for the daemon's own files."""
_MAX_FAILURES = 3
"""A schedule's remaining base backups are skipped after this many failures that are not due to a damaged object."""
_MAX_LISTED = 5


class AttemptFailed(Exception):
    """Restoring one chain failed, but another chain may still work.

    Attributes:
        is_damage: whether an object is known to be damaged.
        chunk: the WAL that could not be read, if that is the cause.
        reachable_ms: if PostgreSQL rejected a part of the WAL, the last Unix time that the chain can restore; else 0.
    """

    def __init__(self, problem: str, *, is_damage: bool, chunk: Chunk | None = None, reachable_ms: int = 0) -> None:
        super().__init__(problem)
        self.is_damage = is_damage
        self.chunk = chunk
        self.reachable_ms = reachable_ms


class Restorer:
    """Serves the peer calls that list restorable time ranges and run point-in-time restores.

    All methods raise VolumeError. `find_archivers` returns the WAL archivers of an app's running server, by backup
    schedule.
    """

    def __init__(
        self,
        get_state: Callable[[], State],
        open_archive: OpenArchive,
        data: VolumeData,
        workbench: Workbench,
        find_archivers: Callable[[str], Mapping[str, WalArchiver]],
    ) -> None:
        self._get_state = get_state
        self._data = data
        self._workbench = workbench
        self._find_archivers = find_archivers
        self._surveyor = ArchiveInspector(open_archive)

    def _find_data(self, app: str) -> DataFacts:
        database = self._get_state().databases.get(app)
        if database is None or database.data is None:
            raise BackupMissing(f"database {strip_namespace(app)!r} has not run yet, so its volume is not known")
        return database.data

    async def _inspect_archives(self, app: str, *, is_fresh: bool, schedule: str = "") -> ArchiveInventory:
        state, data = self._get_state(), self._find_data(app)
        volume = state.volumes[data.volume]
        live = find_live_copy(state, volume.name, volume.node_id)
        return await self._surveyor.take_inventory(
            volume.name,
            [name for name in list_readable_wal_archives(state, data) if schedule in ("", name)],
            self._find_archivers(app),
            namespace=volume.namespace,
            line=None if live is None else live.line,
            is_fresh=is_fresh,
            damaged_points=list_damaged_points(get_stack_backup_state(state, volume.namespace)),
            has_earlier_owners=has_earlier_owners(state, volume.namespace),
        )

    def _omit_earlier_owners(self, survey: ArchiveInventory) -> ArchiveInventory:
        state = self._get_state()
        spans = [
            each
            for each in survey.spans
            if each.provenance is None or belongs_to_current_owner(state, survey.namespace, each.provenance)
        ]
        return dataclasses.replace(survey, spans=spans)

    def _choose_history(self, app: str, spans: Sequence[RestorableSpan]) -> HistoryChoice | None:
        state = self._get_state()
        volume = state.volumes[self._find_data(app).volume]
        live = find_live_copy(state, volume.name, volume.node_id)
        has_data = live is not None and live.status == "present" and not is_node_lost_or_removed(state, live.node_id)
        return choose_history(spans, has_data=has_data, now_s=clock.now_s())

    async def _choose_latest_history(self, app: str, survey: ArchiveInventory) -> HistoryChoice | None:
        choice = self._choose_history(app, survey.spans)
        if choice is None or not any(each.is_present and each.history.id == choice.history for each in survey.spans):
            return choice
        archiver = next(iter(self._find_archivers(app).values()), None)
        if archiver is not None and await archiver.is_database_empty():
            remedy = "for the data of a lost cluster, the schedule needs the name and the target that it had there"
            return HistoryChoice(choice.history, f"the current database has no tables ({remedy})")
        return choice

    async def list_ranges(self, app: str) -> Ranges:
        """Handle the RANGES peer call: list the time ranges to which the database can be restored.

        The ranges of the namespace's earlier owners are included, but are never the latest.
        """
        everything = await self._inspect_archives(app, is_fresh=False)
        survey = self._omit_earlier_owners(everything)
        choice = await self._choose_latest_history(app, survey)
        chosen = [each for each in survey.spans if choice and not choice.doubt and each.history.id == choice.history]
        latest = max(chosen, key=lambda each: each.last_s, default=None)
        latest = None if latest is None else latest.trim_damaged()
        ranges = [_make_range(each, is_latest=each == latest) for each in everything.list_usable_spans()]
        if latest is None:
            return Ranges(ranges, survey.explain_unusable())
        gaps = await trio.to_thread.run_sync(survey.sources[latest.schedule].catalog.list_gaps, latest.history)
        final = (each.describe() for each in gaps if each.is_final and each.after_ms)
        return Ranges(ranges, survey.explain_unusable(), next(final, ""))

    async def restore(self, request: RestoreRequest) -> Restored:
        """Handle the RESTORE peer call: restore the database into a new volume copy.

        If a chain fails, the chains of older base backups and of other schedules are tried.
        """
        survey = await self._inspect_archives(request.app, is_fresh=True, schedule=request.schedule)
        survey = self._omit_unselected_owners(request, survey)
        spans, warnings = await self._select_spans(request, survey)
        newest = max(spans, key=lambda each: each.last_s)
        candidates = _iterate_candidate_chains(survey, spans, request.at_s)
        problems, unreadable, failures = list[str](), set[tuple[str, Chunk]](), list[str]()
        reachable_ms = 0
        while candidate := await trio.to_thread.run_sync(next, candidates, None):
            source, chain = candidate
            chunks = chain.list_chunks_until(math.inf if request.at_s is None else request.at_s)
            if failures.count(source.schedule) == _MAX_FAILURES:
                continue
            if request.at_s is None and chain.restorable_range_s[1] < newest.last_s - TIME_TOLERANCE_S:
                reachable_ms = max(reachable_ms, _find_last_restorable_ms(source, chain, unreadable))
                continue
            if any((source.schedule, chunk) in unreadable for chunk in chunks):
                reachable_ms = max(reachable_ms, _find_last_restorable_ms(source, chain, unreadable))
                continue
            try:
                restored = await self._restore_chain(request, source, chain, chunks)
            except AttemptFailed as failure:
                problems.append(f"schedule {strip_namespace(source.schedule)}: {failure}")
                reachable_ms = max(reachable_ms, failure.reachable_ms)
                if failure.chunk is not None:
                    unreadable.add((source.schedule, failure.chunk))
                    reachable_ms = max(reachable_ms, _find_last_restorable_ms(source, chain, unreadable))
                if not failure.is_damage:
                    failures.append(source.schedule)
                continue
            used = f"{chain.backup} of schedule {strip_namespace(source.schedule)} was used instead"
            warnings += [f"{problem}; {used}" for problem in problems]
            if request.dry_run and chain.backup in survey.damaged_points:
                # A dry run does not read the base backup, so it cannot tell whether the damage is in this volume.
                warnings.append(f"the restore may fail, because recovery point {chain.backup} is damaged")
            if request.at_s is None:
                gaps = await trio.to_thread.run_sync(source.catalog.list_gaps, chain.base.history)
                later = (each for each in gaps if each.after_ms >= chain.until_ms)
                warnings += [f"schedule {strip_namespace(source.schedule)}: {each.describe()}" for each in later]
            until_s, history = chain.until_ms / 1000, newest.history.id
            return replace(
                restored, until_s=until_s, history=history, origin=describe_history_origin(newest), warnings=warnings
            )
        message = "; ".join(problems[:_MAX_LISTED])
        if reachable_ms:
            command = _format_restore_command(request, survey, f"{format_utc(reachable_ms // 1000)[:19]}Z", newest)
            message += f". The time before that can be restored with `{command}`"
        raise BackupStoreFailed(f"no base backup could be restored, and nothing was changed: {message}")

    def _omit_unselected_owners(self, request: RestoreRequest, survey: ArchiveInventory) -> ArchiveInventory:
        """Return the histories that `request` may select. Only a history's ID gives a tenant another owner's data."""
        own, at_s = self._omit_earlier_owners(survey), request.at_s
        if request.any_owner and request.history:
            return survey
        if not request.any_owner or at_s is None:
            return own
        if survey.namespace not in self._get_state().tenant_by_namespace:
            return survey
        covering = [each for each in survey.spans if _span_covers_time(survey, each, at_s)]
        if covering and not any(each in own.spans for each in covering):
            raise BackupMissing(
                f"history: only an earlier owner of the namespace has data of {format_utc_second(at_s)}."
                f" `--history {covering[0].history.id}` selects it, and so gives it to the current tenant"
            )
        return own

    async def _select_spans(
        self, request: RestoreRequest, survey: ArchiveInventory
    ) -> tuple[list[RestorableSpan], list[str]]:
        """Choose a history, and return its readable spans that cover the requested time, with any warnings."""
        at_s, spans, warnings = request.at_s, survey.spans, format_schedule_problems(survey.failures)
        if request.history and not (spans := [each for each in spans if each.history.id == request.history]):
            raise _make_not_restorable_error(survey, f"history: the archive has no history {request.history!r}")
        spans = [each for each in spans if at_s is None or _span_covers_time(survey, each, at_s)]
        is_open = at_s is None and not request.history
        choice = (
            await self._choose_latest_history(request.app, survey)
            if is_open
            else self._choose_history(request.app, spans)
        )
        if choice is None:
            wanted = "the latest time" if at_s is None else format_utc_second(at_s)
            raise _make_not_restorable_error(survey, f"to: the archive cannot restore {wanted}")
        if choice.doubt and is_open:
            raise _make_ambiguity_error(request, survey, choice.doubt)
        chosen = [each for each in spans if each.history.id == choice.history]
        readable = [each for each in chosen if not each.is_locked]
        lacks_end = (
            max((each.last_s for each in readable), default=0) < max(each.last_s for each in chosen) - TIME_TOLERANCE_S
        )
        if not readable or (at_s is None and lacks_end):
            raise BackupMissing(
                f"passphrase: {'; '.join(format_schedule_problems(survey.explain_undecryptable(chosen)))}"
            )
        if choice.doubt:
            warnings.append(f"{choice.doubt}; the option history selects another one")
        if choice.passed_over:
            warnings.append(
                f"history {choice.passed_over} was skipped: it is the current data, which began as an empty database"
                " less than a day ago"
            )
        return readable, warnings

    async def _restore_chain(
        self, request: RestoreRequest, source: ScheduleArchive, chain: RestoreChain, chunks: Sequence[Chunk]
    ) -> Restored:
        """Restore one base backup into a new volume copy and replay `chunks`. Raises AttemptFailed or VolumeError."""
        try:
            facts = await source.archive.read_base_facts(chain.base)
        except StoreError as error:
            raise AttemptFailed(str(error), is_damage=isinstance(error, ObjectDamaged)) from error
        data, at_s = self._find_data(request.app), request.at_s
        spec, image = self._choose_image_for_base_backup(request.app, data, facts)
        restored = Restored(
            schedule=source.schedule, backup=chain.backup, directory=facts.directory, major=facts.major, image=image
        )
        if request.into == data.volume and image is None and facts.directory != data.directory:
            raise DatabaseFailed(
                f"at that time the data was in /{facts.directory} of the volume, and the app now uses"
                f" /{data.directory}: give it the PGDATA and the mount path of that time first"
            )
        if request.dry_run:
            return restored
        async with (
            self._workbench.make_work_directory() as work,
            self._data.create_draft_copy(request.into, data.volume) as copy,
        ):
            timeline = await fetch_wal(source, chunks, facts.segment_bytes, work / "wal")
            try:
                async with source.archive.read_base_backup(chain.backup) as pieces:
                    saved = await self._data.unpack(request.into, copy, pieces)
            except ArchiveRefused as error:
                raise AttemptFailed(f"{chain.backup} is damaged: {error}", is_damage=True) from error
            except (BackupMissing, BackupStoreFailed) as error:
                raise AttemptFailed(f"{chain.backup} cannot be read: {error}", is_damage=False) from error
            await replay_wal_on_copy(self._workbench, spec, copy.name, work, chain, facts, timeline, at_s)
        until_s = chain.until_ms / 1000 if at_s is None else at_s
        migrations = await self._find_migrations(data.volume, source, chain, until_s, saved)
        return replace(restored, engine_name=copy.name, migrations=migrations)

    async def _find_migrations(
        self, volume: str, source: ScheduleArchive, chain: RestoreChain, until_s: float, saved: MigrationRecords
    ) -> MigrationRecords:
        """Return the migration records of a chain's data at `until_s`. `saved` are those in its base backup's tar.

        Only the cluster knows of the migrations in the WAL. If it does not know the data, the base backup's must do.
        """
        state = self._get_state()
        if state.feature_level < MIGRATION_RECORDS:
            return ()
        known = rewind_records(find_line_migrations(state, volume, chain.base.history.line), until_s)
        return known or saved or await source.archive.read_base_migrations(chain.backup)

    def _choose_image_for_base_backup(
        self, name: str, data: DataFacts, facts: BaseFacts
    ) -> tuple[AppSpec, ServerImage | None]:
        """Return an app spec whose image can open the base backup, and that image if it is not the current one."""
        state = self._get_state()
        app = state.apps[name]
        if facts.major == data.major:
            return app.spec, None
        # Accept only an image that the app has used before: the backup target must not decide what runs here.
        for entry in reversed(app.history):
            if (earlier := state.specs.get((name, entry.revision))) is not None and earlier.image == facts.image:
                image = read_server_image(earlier, data.volume)
                return apply_server_image(app.spec, data.volume, image), image
        raise DatabaseFailed(
            f"at that time the database was PostgreSQL {facts.major} ({facts.image[:200]}), and now it is {data.major}:"
            " deploy that version on an empty volume with this schedule, and restore there"
        )


def _make_range(span: RestorableSpan, *, is_latest: bool) -> TimeRange:
    facts = span.facts
    return TimeRange(
        schedule=span.schedule,
        first_s=span.first_s,
        last_s=span.last_s,
        is_present=span.is_present,
        history=span.history.id,
        line=span.history.line,
        is_latest=is_latest,
        cluster="" if facts is None else facts.cluster,
        node="" if facts is None else facts.node,
        size_bytes=None if facts is None else facts.size_bytes,
        provenance=span.provenance,
    )


def _span_covers_time(survey: ArchiveInventory, span: RestorableSpan, at_s: float) -> bool:
    """Return whether the span can restore the time `at_s`.

    A span starts on a whole second, and its base backup may be up to a second older.
    """
    if span.first_s - 1 < at_s < span.first_s:
        return survey.sources[span.schedule].catalog.find_chain(span.history, at_s) is not None
    return span.first_s <= at_s <= span.last_s


def _iterate_candidate_chains(
    survey: ArchiveInventory, spans: Sequence[RestorableSpan], at_s: float | None
) -> Iterator[tuple[ScheduleArchive, RestoreChain]]:
    """Yield the chains that can restore `at_s`, newest base backup first.

    If `at_s` is None (restore the latest time), the chains that end latest come first.
    """

    def iterate(span: RestorableSpan) -> Iterator[tuple[ScheduleArchive, RestoreChain]]:
        source = survey.sources[span.schedule]
        return ((source, chain) for chain in source.catalog.iterate_chains_to(span.history, at_s))

    def rank(candidate: tuple[ScheduleArchive, RestoreChain]) -> tuple[int, int]:
        return (candidate[1].until_ms if at_s is None else 0), candidate[1].base.at_ms

    distinct = {(each.schedule, each.history): each for each in spans}
    return heapq.merge(*map(iterate, distinct.values()), key=rank, reverse=True)


def _find_last_restorable_ms(source: ScheduleArchive, chain: RestoreChain, unreadable: set[tuple[str, Chunk]]) -> int:
    """Return the latest time that a chain can restore without reading any `unreadable` WAL.

    Returns 0 if the readable part does not cover even one whole second.
    """
    reach_ms = 0
    for chunk, until_ms in chain.chunks:
        if (source.schedule, chunk) in unreadable:
            break
        reach_ms = until_ms
    return reach_ms if reach_ms // 1000 >= chain.restorable_range_s[0] else 0


def _format_restore_command(request: RestoreRequest, survey: ArchiveInventory, to: str, span: RestorableSpan) -> str:
    command = f"hivemind database restore {format_for_command(request.app, survey.namespace)} --to {to}"
    return f"{command} --history {span.history.id}{' --replace' * request.replaces}"


def _list_unreadable_archives(survey: ArchiveInventory) -> list[str]:
    return format_schedule_problems(survey.explain_unusable())


def _make_not_restorable_error(survey: ArchiveInventory, problem: str) -> BackupMissing | BackupStoreFailed:
    """Build the error for a failed lookup, listing the available time ranges and the unreadable archives."""
    if survey.failures and not survey.sources:
        return BackupStoreFailed("; ".join(format_schedule_problems(survey.failures)))
    readable = survey.list_usable_spans()[-_MAX_LISTED:]
    known = ", ".join(f"{describe_time_range(each)} of history {each.history.id}" for each in readable)
    parts = (
        problem,
        *_list_unreadable_archives(survey),
        f"it has {known}" if known else "it has no base backup that can be read",
    )
    return (BackupStoreFailed if survey.failures else BackupMissing)("; ".join(parts))


def _make_ambiguity_error(request: RestoreRequest, survey: ArchiveInventory, doubt: str) -> BackupMissing:
    ends = {each.history.id: each for each in sorted(survey.spans, key=lambda each: each.last_s) if not each.is_locked}
    ways = [
        f"`{_format_restore_command(request, survey, 'latest', span)}` restores {describe_history_origin(span)} up to"
        f" {format_utc_second(span.last_s)}"
        for span in sorted(ends.values(), key=lambda each: each.last_s)[-_MAX_LISTED:]
    ]
    return BackupMissing(
        "; ".join((f"history: expected one, because {doubt}", *_list_unreadable_archives(survey), *ways))
    )


async def replay_wal_on_copy(
    workbench: Workbench,
    spec: AppSpec,
    engine_name: str,
    work: Path,
    chain: RestoreChain,
    facts: BaseFacts,
    timeline: int,
    at_s: float | None = None,
) -> None:
    """Replay the WAL in `work` on a copy of the base backup. Raises AttemptFailed and VolumeError."""
    variables = {"DATA": get_path_in_helper_container(facts.directory), "PRELOADED": facts.preloaded}
    async with workbench.open(spec, engine_name, work, **variables) as bench:
        target = _format_recovery_target(at_s) if at_s is not None and at_s * 1000 <= chain.until_ms else ""
        try:
            owner = (await bench.run_script_function("print_owner", ROOT)).strip()
            start = format_position(chain.base.end)
            await bench.run_script_function("recover", owner, TIMELINE=str(timeline), TARGET=target, START=start)
            if not target:
                require_complete_replay(chain, await bench.run_script_function("print_replay_end", owner))
        except DatabaseFailed as error:
            raise AttemptFailed(f"{chain.backup} cannot be recovered: {error}", is_damage=False) from error


def require_complete_replay(chain: RestoreChain, report: str) -> None:
    """Raise AttemptFailed if a replay without a target ended early. `report` is the output of `print_replay_end`.

    PostgreSQL takes an invalid record for the end of the WAL. An intact object has one if the WAL was damaged on disk
    before it was archived.
    """
    if not chain.until_ms:
        return
    fields = dict(line.split(" ", 1) for line in report.splitlines())
    last_ms = math.floor(datetime.fromisoformat(fields["time"]).timestamp() * 1000) if "time" in fields else 0
    end = next(chunk.end for chunk, until_ms in chain.chunks if until_ms == chain.until_ms)
    # The position decides if the server's clock was set back later.
    if last_ms >= chain.until_ms or parse_position(fields.get("position", "0/0")) >= end:
        return
    reached = format_utc_second(max(last_ms, chain.base.at_ms) / 1000)
    raise AttemptFailed(
        f"the WAL after {chain.backup} has an invalid record, so it ends at {reached} instead of"
        f" {format_utc_second(chain.until_ms / 1000)}",
        is_damage=False,
        # A restore must see a commit after its target.
        reachable_ms=last_ms - 1 if (last_ms - 1) // 1000 >= chain.restorable_range_s[0] else 0,
    )


async def fetch_wal(source: ScheduleArchive, chunks: Sequence[Chunk], segment_bytes: int, folder: Path) -> int:
    """Download WAL chunks into `folder` as files for recovery, and return the last timeline.

    Raises AttemptFailed and VolumeError.
    """
    needed_bytes = sum(chunk.end - chunk.start for chunk in chunks)
    timeline, waiting, failures = chunks[-1].timeline, iter(chunks), list[Exception]()
    layout = SegmentLayout(chunks, segment_bytes)

    def prepare() -> None:
        if (free_bytes := disks.measure_disk(folder.parent).free) < needed_bytes + _SPARE_BYTES:
            raise VolumeStorageFull(
                f"the WAL since the base backup needs {format_size(needed_bytes)} in the node's data directory, which"
                f" has {format_size(free_bytes)} free"
            )
        folder.mkdir()
        folder.chmod(0o755)
        if forks := source.catalog.list_timeline_ancestry(chunks[-1].history, timeline):
            _write_at(folder / name_history(timeline), 0, format_timeline_history(forks).encode(), None)

    async def fetch() -> None:
        for chunk in waiting:
            try:
                data = await source.archive.read(chunk)
                await trio.to_thread.run_sync(_write_chunk, folder, layout, chunk, data)
            except StoreError as error:
                failures.append(AttemptFailed(str(error), is_damage=isinstance(error, ObjectDamaged), chunk=chunk))
            except OSError as error:
                failures.append(error)
            if failures:
                nursery.cancel_scope.cancel()
                return

    with translate_disk_errors("the restored WAL"):
        await trio.to_thread.run_sync(prepare)
        async with trio.open_nursery() as nursery:
            for _ in range(_PARALLEL_READS):
                nursery.start_soon(fetch)
        if failures:
            raise failures[0]
    return timeline


def _write_chunk(folder: Path, layout: SegmentLayout, chunk: Chunk, data: bytes) -> None:
    for name, offset, part in layout.split(chunk):
        _write_at(folder / name, offset, data[part], layout.segment_bytes)


def _write_at(path: Path, offset: int, data: bytes, size: int | None) -> None:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as file:
        os.fchmod(file.fileno(), 0o644)
        if size is not None:
            file.truncate(size)
        file.seek(offset)
        file.write(data)


def _format_recovery_target(at_s: float) -> str:
    return datetime.fromtimestamp(at_s, UTC).strftime("%Y-%m-%d %H:%M:%S.%f+00")

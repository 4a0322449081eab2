"""Makes a copy of a database's volume with the commits up to a given time, from a base backup and the archived WAL."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import trio

from consensus.encoding.timestamp import format_utc
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSchedule
from consensus.model.database import DataFacts, ServerImage
from consensus.model.namespace import short
from consensus.model.quantity import size_text
from consensus.queries.copy_records import find_live_copy
from consensus.queries.databases import apply_server_image, list_archiving_schedules, read_server_image
from consensus.store.state import State
from runtime.databases.archive import WalArchive
from runtime.databases.archiver import Archiver
from runtime.databases.catalog import BaseFacts, Catalog, Chain, Chunk, History
from runtime.databases.positions import format_history, name_history, name_segment
from runtime.databases.services import Ranges, Restored, RestoreRequest, TimeRange
from runtime.databases.workbench import ROOT, Workbench, locate
from runtime.node import disks
from runtime.volumes import browsing
from runtime.volumes.backups.store import StoreError
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.disk_errors import disk_errors
from runtime.volumes.results import BackupMissing, BackupStoreFailed, DatabaseFailed, VolumeStorageFull

_FLUSH_S = 60.0
_PARALLEL_READS = 4
_SEGMENT_SIZES = [1 << power for power in range(20, 31)]
_SPARE_BYTES = 512 << 20
"""What a restore leaves free for the daemon's own files."""


class Restorer:
    """All methods raise VolumeError. `find_archivers` returns those of an app's running server, by schedule."""

    def __init__(
        self,
        get_state: Callable[[], State],
        backups: VolumeBackups,
        data: VolumeData,
        workbench: Workbench,
        find_archivers: Callable[[str], Mapping[str, Archiver]],
    ) -> None:
        self._get_state = get_state
        self._backups = backups
        self._data = data
        self._workbench = workbench
        self._find_archivers = find_archivers

    def _find_data(self, app: str) -> DataFacts:
        database = self._get_state().databases.get(app)
        if database is None or database.data is None:
            raise BackupMissing(f"database {short(app)!r} has not run yet, so its volume is not known")
        return database.data

    async def list_ranges(self, app: str) -> Ranges:
        """Handle RANGES. The target of a running archiver is not listed again, since that may take a minute."""
        state, data = self._get_state(), self._find_data(app)
        live = find_live_copy(state, data.volume, state.volumes[data.volume].node_id)
        ranges, problems = list[TimeRange](), {}
        for schedule in list_archiving_schedules(state, data):
            archiver = self._find_archivers(app).get(schedule.name)
            present, catalog = (archiver and archiver.listing) or (None, None)
            try:
                archive = WalArchive(self._backups, schedule)
                catalog = catalog or await archive.read_catalog()
                for history in await _list_readable(archive, catalog):
                    chains = await trio.to_thread.run_sync(catalog.list_chains, history)
                    spans = [chain.seconds for chain in chains if chain.until_ms]
                    if spans and archiver is not None and history == present and archiver.status.until_s:
                        spans[-1] = spans[-1][0], max(spans[-1][1], math.floor(archiver.status.until_s))
                    is_present = live is not None and (history.owner, history.line) == (archive.owner, live.line)
                    ranges += [
                        TimeRange(schedule=schedule.name, first_s=first_s, last_s=last_s, is_present=is_present)
                        for first_s, last_s in spans
                    ]
            except StoreError as error:
                problems[schedule.name] = str(error)
        return Ranges(sorted(ranges, key=lambda each: each.first_s), problems)

    async def restore(self, request: RestoreRequest) -> Restored:
        """Handle RESTORE."""
        try:
            schedule, archive, catalog, chain = await self._find_chain(request)
            facts = _decode_facts(await archive.read(chain.base))
            data = self._find_data(request.app)
            spec, image = self._choose_image(request.app, data, facts)
            restored = Restored(
                schedule=schedule.name, backup=chain.backup, directory=facts.directory, major=facts.major, image=image
            )
            if request.dry_run:
                return restored
            if request.into == data.volume and image is None and facts.directory != data.directory:
                raise DatabaseFailed(
                    f"at that time the data was in /{facts.directory} of the volume, and the app now uses"
                    f" /{data.directory}: give it the PGDATA and the mount path of that time first"
                )
            async with self._workbench.make_folder() as work, self._data.drafting(request.into, data.volume) as copy:
                timeline = await _fetch_wal(
                    archive, catalog, chain.cut(request.at_s), facts.segment_bytes, work / "wal"
                )
                async with self._backups.read(schedule.name, chain.backup) as pieces:
                    await self._data.unpack(request.into, copy, pieces)
                variables = {"DATA": locate(facts.directory), "PRELOADED": facts.preloaded}
                async with self._workbench.open(spec, copy.name, work, **variables) as bench:
                    owner = (await bench.run("print_owner", ROOT)).strip()
                    target = _format_target(request.at_s) if request.at_s * 1000 <= chain.until_ms else ""
                    await bench.run("recover", owner, TIMELINE=str(timeline), TARGET=target)
        except StoreError as error:
            raise BackupStoreFailed(str(error)) from error
        return msgspec.structs.replace(restored, engine_name=copy.name)

    async def _find_chain(self, request: RestoreRequest) -> tuple[BackupSchedule, WalArchive, Catalog, Chain]:
        """Raises StoreError, too."""
        schedules = list_archiving_schedules(self._get_state(), self._find_data(request.app))
        failure, spans = None, list[tuple[int, int]]()
        for schedule in (each for each in schedules if request.schedule in ("", each.name)):
            if (archiver := self._find_archivers(request.app).get(schedule.name)) is not None:
                with trio.move_on_after(_FLUSH_S):
                    await archiver.flush()
            try:
                archive = WalArchive(self._backups, schedule)
                catalog = await archive.read_catalog()
                histories = await _list_readable(archive, catalog)
            except StoreError as error:
                failure = error
                continue
            chains = [await trio.to_thread.run_sync(catalog.find_chain, each, request.at_s) for each in histories]
            # Several have the time if another cluster writes to the target, too.
            found = [(each.base.history.owner == archive.owner, each.base.at_ms, each) for each in chains if each]
            if found:
                return schedule, archive, catalog, max(found, key=lambda each: each[:2])[2]
            for history in histories:
                chains_of_history = await trio.to_thread.run_sync(catalog.list_chains, history)
                spans += [chain.seconds for chain in chains_of_history if chain.until_ms]
        if failure is not None:
            raise failure
        known = ", ".join(f"{_format_second(first)} to {_format_second(last)}" for first, last in sorted(spans)[-5:])
        raise BackupMissing(
            f"to: the archive cannot restore {_format_second(request.at_s)};"
            f" {f'it has {known}' if known else 'it has no base backup that can be read'}"
        )

    def _choose_image(self, name: str, data: DataFacts, facts: BaseFacts) -> tuple[AppSpec, ServerImage | None]:
        """Return a spec whose image opens a base backup, and that image if the app has another one now."""
        state = self._get_state()
        app = state.apps[name]
        if facts.major == data.major:
            return app.spec, None
        # Only an image that the app has had: the target must not decide what runs here.
        for entry in reversed(app.history):
            if (earlier := state.specs.get((name, entry.revision))) is not None and earlier.image == facts.image:
                image = read_server_image(earlier, data.volume)
                return apply_server_image(app.spec, data.volume, image), image
        raise DatabaseFailed(
            f"at that time the database was PostgreSQL {facts.major} ({facts.image[:200]}), and now it is {data.major}:"
            " deploy that version on an empty volume with this schedule, and restore there"
        )


async def _list_readable(archive: WalArchive, catalog: Catalog) -> list[History]:
    return [history for history in catalog.histories if await archive.can_read(history)]


def _decode_facts(data: bytes) -> BaseFacts:
    try:
        facts = msgspec.json.decode(data, type=BaseFacts)
    except msgspec.DecodeError as error:
        raise StoreError(f"the description of the base backup is damaged: {error}") from error
    if facts.segment_bytes not in _SEGMENT_SIZES:
        raise StoreError("the description of the base backup is damaged")
    return msgspec.structs.replace(facts, directory="/".join(browsing.split_path(facts.directory)))


async def _fetch_wal(
    archive: WalArchive, catalog: Catalog, chunks: Sequence[Chunk], segment_bytes: int, folder: Path
) -> int:
    """Write the files that a recovery reads, and return its last timeline. Raises StoreError."""
    needed_bytes = sum(chunk.end - chunk.start for chunk in chunks)
    timeline, waiting, failures = chunks[-1].timeline, iter(chunks), list[Exception]()

    def prepare() -> None:
        if (free_bytes := disks.measure(folder.parent).free) < needed_bytes + _SPARE_BYTES:
            raise VolumeStorageFull(
                f"the WAL since the base backup needs {size_text(needed_bytes)} in the node's data directory, which"
                f" has {size_text(free_bytes)} free"
            )
        folder.mkdir()
        folder.chmod(0o755)
        if forks := catalog.list_forks(chunks[-1].history, timeline):
            _write_at(folder / name_history(timeline), 0, format_history(forks).encode(), None)

    async def fetch() -> None:
        try:
            for chunk in waiting:
                if len(data := await archive.read(chunk)) != chunk.end - chunk.start:
                    raise StoreError(f"{chunk.name} is damaged: it has {len(data)} bytes")
                await trio.to_thread.run_sync(_write_chunk, folder, chunk, data, segment_bytes)
        except (StoreError, OSError) as error:
            failures.append(error)
            nursery.cancel_scope.cancel()

    with disk_errors("the restored WAL"):
        await trio.to_thread.run_sync(prepare)
        async with trio.open_nursery() as nursery:
            for _ in range(_PARALLEL_READS):
                nursery.start_soon(fetch)
        if failures:
            raise failures[0]
    return timeline


def _write_chunk(folder: Path, chunk: Chunk, data: bytes, segment_bytes: int) -> None:
    position = chunk.start
    while position < chunk.end:
        offset = position % segment_bytes
        piece = data[position - chunk.start :][: segment_bytes - offset]
        _write_at(folder / name_segment(chunk.timeline, position, segment_bytes), offset, piece, segment_bytes)
        position += len(piece)


def _write_at(path: Path, offset: int, data: bytes, size: int | None) -> None:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as file:
        os.fchmod(file.fileno(), 0o644)
        if size is not None:
            file.truncate(size)
        file.seek(offset)
        file.write(data)


def _format_target(at_s: float) -> str:
    return datetime.fromtimestamp(at_s, UTC).strftime("%Y-%m-%d %H:%M:%S.%f+00")


def _format_second(at_s: float) -> str:
    return f"{format_utc(at_s)[:19].replace('T', ' ')} UTC"

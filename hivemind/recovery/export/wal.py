"""Export a PostgreSQL base backup, with the continuous WAL that follows it, as a recovery point.

The export has the volume's files under `volume`, and the files for PostgreSQL's `restore_command` under `wal`.
"""

import io
import os
import tempfile
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

import msgspec
import trio

from hivemind.recovery.export.exportable_point import ExportablePoint, ExportError, FileMetadata, PointSummary, Write
from hivemind.recovery.export.output_files import create_new_directory_atomically
from hivemind.recovery.export.unlocking import PassphraseCandidates, translate_read_errors
from hivemind.recovery.export.volumes import FileArchivePoint
from runtime.databases.wal_catalog import BaseFacts, Chunk, Entry, RestoreChain
from runtime.databases.wal_positions import Timeline, format_timeline_history, name_history
from runtime.databases.wal_segments import SegmentLayout
from runtime.stores.store import BackupStore
from runtime.volumes.archives.archive import CHUNK_BYTES, ArchiveError
from runtime.volumes.backups.dump_format import unpack_dump
from runtime.volumes.backups.encrypted_chunks import read_stored

VOLUME, WAL = "volume", "wal"
_MAX_OBJECT_BYTES = 16 << 20
"""The maximum size of a WAL object: twice the largest that a daemon writes."""
_SEGMENT_SIZES = [1 << power for power in range(20, 31)]
_PARALLEL_READS = 4


class BaseBackupWithWalPoint(ExportablePoint):
    """A recovery point made of a base backup and its WAL.

    `store` holds the objects of `chain`. `forks` are the timeline switches that lead to its last timeline.
    """

    is_automatic = False

    def __init__(
        self,
        summary: PointSummary,
        base: FileArchivePoint,
        chain: RestoreChain,
        forks: Sequence[Timeline],
        store: BackupStore,
        passphrase: PassphraseCandidates,
    ) -> None:
        self.summary = summary
        self._base, self._chain, self._store, self._passphrase = base, chain, store, passphrase
        self._chunks = [chunk for chunk, _ in chain.chunks]
        self._timeline = self._chunks[-1].timeline
        self._history = {name_history(self._timeline): format_timeline_history(forks).encode()} if forks else {}
        self._secret: bytes | None = None

    async def verify(self) -> None:
        await self._read_base_metadata()
        await self._read_wal_chunks(self._chunks, lambda _chunk, _data: None)
        await self._base.verify()

    async def list_files(self, show: Callable[[str], object]) -> None:
        layout = self._lay_out_segments(await self._read_base_metadata())
        await self._base.list_files(lambda path: show(f"{VOLUME}/{path}"))
        segments = {name for chunk in self._chunks for name, _, _ in layout.split(chunk)}
        for name in sorted({*segments, *self._history}):
            show(f"{WAL}/{name}")

    async def stream_file(self, path: str, write: Write) -> FileMetadata | None:
        folder, _, name = path.partition("/")
        if folder == VOLUME:
            return await self._base.stream_file(name, write)
        if folder == WAL and name in self._history:
            write(self._history[name])
            return None
        layout = self._lay_out_segments(await self._read_base_metadata())
        chunks = [each for each in self._chunks if any(name == part[0] for part in layout.split(each))]
        if folder != WAL or not chunks:
            raise ExportError(f"--file: {self.summary.point} has no file {path!r}; --list shows its files")
        with tempfile.TemporaryDirectory() as scratch:
            await self._read_wal_chunks(chunks, partial(_write_chunk_to_segments, Path(scratch), layout))
            async with await trio.open_file(Path(scratch, name), "rb") as file:
                while piece := await file.read(CHUNK_BYTES):
                    write(piece)
        return None

    async def stream_whole_backup(self, write: Write) -> None:
        raise ExportError("--to: expected a directory for a base backup with its WAL, or --file")

    async def extract(self, destination: Path) -> list[str]:
        facts = await self._read_base_metadata()
        layout = self._lay_out_segments(facts)
        with create_new_directory_atomically(destination) as directory:
            for folder in (VOLUME, WAL):
                (directory / folder).mkdir()
            for name, data in self._history.items():
                (directory / WAL / name).write_bytes(data)
            await self._read_wal_chunks(self._chunks, partial(_write_chunk_to_segments, directory / WAL, layout))
            remarks = await self._base.unpack(directory / VOLUME)
        data_directory = f"{VOLUME}/{facts.directory[:200]}".removesuffix("/")
        return [
            *remarks,
            f"The data directory of PostgreSQL {facts.major} is {data_directory!r}, and the last timeline is"
            f" {self._timeline}. `hivemind help backup-export` says how to replay the WAL.",
        ]

    def _lay_out_segments(self, facts: BaseFacts) -> SegmentLayout:
        return SegmentLayout(self._chunks, facts.segment_bytes, keeps_end=True)

    async def _read_base_metadata(self) -> BaseFacts:
        """Read and validate the base backup's metadata. Call this first, because it also selects the passphrase."""
        base = self._chain.base
        with translate_read_errors(base.name):
            if base.history.key:
                self._secret = await self._passphrase.find_matching_variant(self._store, base.name)
            facts = msgspec.json.decode(await self._read_wal_object(base), type=BaseFacts)
            if facts.segment_bytes not in _SEGMENT_SIZES:
                raise ArchiveError(f"no WAL has segments of {facts.segment_bytes} bytes")
        for chunk in self._chunks:
            if chunk.end - chunk.start > _MAX_OBJECT_BYTES:
                raise ExportError(f"{chunk.name} is damaged: it is too large")
        return facts

    async def _read_wal_object(self, entry: Entry) -> bytes:
        packed = bytearray()
        async with read_stored(self._store, entry.name, self._secret) as pieces:
            async for piece in pieces:
                _append_within_limit(packed, [piece])
        return bytes(await trio.to_thread.run_sync(_append_within_limit, bytearray(), unpack_dump(io.BytesIO(packed))))

    async def _read_wal_chunks(self, chunks: Iterable[Chunk], use: Callable[[Chunk, bytes], None]) -> None:
        waiting, failures = iter(chunks), list[Exception]()

        async def fetch() -> None:
            try:
                for chunk in waiting:
                    with translate_read_errors(chunk.name):
                        if len(data := await self._read_wal_object(chunk)) != chunk.end - chunk.start:
                            raise ArchiveError(f"it has {len(data)} bytes")
                    use(chunk, data)
            except (ExportError, OSError) as error:
                failures.append(error)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for _ in range(_PARALLEL_READS):
                nursery.start_soon(fetch)
        if failures:
            raise failures[0]


def _append_within_limit(data: bytearray, pieces: Iterable[bytes]) -> bytearray:
    for piece in pieces:
        data += piece
        if len(data) > _MAX_OBJECT_BYTES:
            raise ArchiveError("it is too large")
    return data


def _write_chunk_to_segments(folder: Path, layout: SegmentLayout, chunk: Chunk, data: bytes) -> None:
    for name, offset, part in layout.split(chunk):
        path = folder / name
        with path.open("r+b" if os.path.exists(path) else "xb") as file:
            file.truncate(layout.segment_bytes)
            file.seek(offset)
            file.write(data[part])

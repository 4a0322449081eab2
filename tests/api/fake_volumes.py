"""An in-memory VolumeGateway for the API."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from runtime.stores.store import StoredBackup
from runtime.volumes.backups.dump_restores import RestoreDumpRequest
from runtime.volumes.file_access import Directory, FileEntry
from runtime.volumes.gateway import FileRequest, WrittenFile
from runtime.volumes.mirrors.services import MirrorStatus
from runtime.volumes.results import ArrivedData, LoadedDump, VolumeContents, VolumeNotHere, VolumeUnreachable
from runtime.volumes.sync.folder_plan import SyncReport


class FakeVolumes:
    """Volume data by node and name, and backups by schedule and name."""

    def __init__(self) -> None:
        self.held: dict[tuple[str, str], bytes] = {}
        self.backups: dict[str, dict[str, bytes]] = {}
        self.arrivals: list[tuple[str, str]] = []
        self.loaded: list[tuple[str, str, str]] = []
        self.undone: list[tuple[str, str]] = []
        self.fault: Exception | None = None
        self.lack = ""
        """Why the data cannot be kept before a dump is loaded."""
        self.most_waiting = 0
        self.engine_name = ""
        """That of the new copy which data goes to."""
        self.rounds: dict[str, dict[str, MirrorStatus] | None] = {}
        """By node and key. A node with None never answers, and one without an entry fails."""
        self.asked_for_rounds: list[str] = []

    def _get(self, node_id: str, name: str) -> bytes:
        if self.fault is not None:
            raise self.fault
        return self.held[node_id, name]

    async def usage(self, node_id: str, name: str) -> VolumeContents:
        return VolumeContents(len(self._get(node_id, name)), 1)

    @asynccontextmanager
    async def backup(
        self, node_id: str, name: str, compression: str, *, kept: str = ""
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        send, receive = trio.open_memory_channel[bytes](10)
        for piece in (compression.encode(), self._get(node_id, kept or name)):
            send.send_nowait(piece)
        send.close()
        yield receive

    async def list_files(self, node_id: str, name: str) -> Directory:
        size = (await self.usage(node_id, name)).size_bytes
        return Directory([FileEntry(name="data", type="file", size=size, modified_s=0.0, version="1")], 1)

    async def write_file(self, node_id: str, request: FileRequest, pieces: AsyncIterator[bytes]) -> WrittenFile:
        self.held[node_id, request.name] = b"".join([piece async for piece in pieces])
        return WrittenFile((await self.list_files(node_id, request.name)).entries[0], "")

    def pack_kept(self, node_id: str, selection: Any) -> Any:
        return self.backup(node_id, "kept", "gzip")

    def read_file(self, node_id: str, name: str, path: str) -> Any:
        return self.backup(node_id, name, path)

    async def restore(self, node_id: str, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        data = b""
        async for piece in pieces:
            self.most_waiting = max(self.most_waiting, len(piece))
            data += piece
            await trio.lowlevel.checkpoint()
        if self.fault is not None:
            raise self.fault
        self.held[node_id, name] = data
        return ArrivedData(len(data), 1, self.engine_name)

    async def sync_initially(self, node_id: str, name: str, pieces: AsyncIterator[bytes]) -> ArrivedData:
        return await self.restore(node_id, name, pieces)

    async def sync(self, node_id: str, name: str, pieces: AsyncIterator[bytes], *, dry_run: bool) -> SyncReport:
        async for _ in pieces:
            await trio.lowlevel.checkpoint()
        if self.fault is not None:
            raise self.fault
        return SyncReport(copied=[], removed=[], conflicts=[], left=[], complete=True, up_to_date=True)

    async def undo_sync(self, node_id: str, engine_name: str) -> None:
        self.undone.append((node_id, engine_name))

    async def copy(self, node_id: str, source: str, name: str) -> ArrivedData:
        self.held[node_id, name] = self._get(node_id, source)
        return ArrivedData(len(self.held[node_id, name]), 1, self.engine_name)

    async def fetch(self, target: str, name: str, source: str, snapshot: str) -> ArrivedData:
        self.held[target, name] = self._get(source, snapshot or name)
        return ArrivedData(len(self.held[target, name]), 1, self.engine_name)

    async def stored(self, node_id: str, schedule: str) -> list[StoredBackup]:
        if self.fault is not None:
            raise self.fault
        return [StoredBackup(name, len(data)) for name, data in sorted(self.backups.get(schedule, {}).items())[::-1]]

    async def restore_stored(self, node_id: str, schedule: str, backup: str, volume: str) -> ArrivedData:
        data = self.backups[schedule].get(backup)
        if data is None:
            raise VolumeNotHere(f"schedule {schedule!r} has no backup {backup!r}")
        self.held[node_id, volume] = data
        return ArrivedData(len(data), 1, self.engine_name)

    async def mirror_status(self, node_id: str, keys: list[str]) -> dict[str, MirrorStatus]:
        self.asked_for_rounds.append(node_id)
        if node_id not in self.rounds:
            raise VolumeUnreachable(f"node {node_id} does not respond")
        rounds = self.rounds[node_id]
        if rounds is None:
            await trio.sleep_forever()
        return {key: status for key, status in (rounds or {}).items() if key in keys}

    @asynccontextmanager
    async def read_stored(self, node_id: str, schedule: str, backup: str) -> AsyncIterator[AsyncIterator[bytes]]:
        send, receive = trio.open_memory_channel[bytes](1)
        send.send_nowait(self.backups[schedule][backup])
        send.close()
        yield receive

    async def restore_dump(self, node_id: str, request: RestoreDumpRequest) -> LoadedDump:
        self.loaded.append((node_id, request.app, request.backup))
        return LoadedDump(len(self.backups[request.schedule][request.backup]), 0)

    async def explain_no_undo_copy(self, node_id: str, name: str) -> str:
        return self.lack

    async def arrived(self, node_id: str, name: str) -> None:
        self.arrivals.append((node_id, name))

"""Captures one stack's volumes on this node for a backup. `services` describes the steps.

A volume in the btrfs storage pool is read from a snapshot. Any other volume is uploaded while its containers run, and
their changes are then read again while they are frozen. A volume that does not change at all needs no freeze, however
large it is.
"""

import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import structlog
import trio
from msgspec import Struct, field

from consensus.model.backup import Dump
from consensus.model.backup_selection import FileFilter, make_exclusion_filter, paths_overlap
from consensus.model.namespace import make_valid_name, strip_namespace
from consensus.model.recovery_point import BackupDataReference, Consistency, VolumeEntry
from runtime.backups.capture.directory_scan import DirectoryScan, scan_directory
from runtime.backups.capture.rpcs import Dumping, Finishing, Freezing, Opening, Progress, Step, VolumeFacts
from runtime.backups.capture.writer_freeze import WriterFreeze, list_containers_writing_volumes
from runtime.backups.repository.legacy_file_backups import IncrementalDirectoryBackup
from runtime.backups.repository.restic.backup import ResticVolumeBackup
from runtime.backups.repository_opener import RepositoryOpener
from runtime.engine.base import Engine
from runtime.volumes.backups.concurrency_slots import BackupSlots
from runtime.volumes.backups.dump_execution import DumpCommandRunner, StderrTail
from runtime.volumes.backups.increment_format import SETTLED_S
from runtime.volumes.backups.runner import SLOT_WAIT_S
from runtime.volumes.backups.volume_backups import SnapshotObserver
from runtime.volumes.data import VolumeData
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.host_paths.safe_access import HostPathAccess, also_exclude_work_directory, translate_path_errors
from runtime.volumes.mirrors.consistent_snapshots import SnapshotSource, try_consistent_snapshots
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import remove_tree
from runtime.volumes.results import DumpFailed, VolumeBusy
lazy from runtime.backups.repository.encrypted_store import MAX_OBJECT_BYTES

log = structlog.get_logger()

_SNAPSHOT_ATTEMPTS = 3
_MAX_REMEMBERED_VOLUMES = 1000
_TICK_S = 1.0
"""Two changes within the resolution of a file system's timestamps may leave the same ctime."""


class CaptureDeps(Struct, frozen=True, kw_only=True):
    """The node's dependencies for capture sessions.

    Attributes:
        scratch: a directory on disk for the changes that are read during a freeze.
        find_witness: returns the observer that is told about a volume's snapshot, so that the snapshot can serve as a
            base backup. Only a volume whose database archives its WAL to the repository has one.
        ordinary_files: for each recently scanned volume, the files known not to be databases
            (`DirectoryScan.ordinary`).
    """

    node_id: str
    engine: Engine
    data: VolumeData
    host_paths: HostPathAccess
    dumps: DumpCommandRunner
    repositories: RepositoryOpener
    slots: BackupSlots
    scratch: Path
    find_witness: Callable[[str], Awaitable[SnapshotObserver | None]]
    ordinary_files: dict[str, Sequence[int]] = field(default_factory=dict)


@dataclass
class _VolumeCapture:
    """The capture state of one volume or host path.

    Attributes:
        sources: the engine's names for the mounts through which containers can change the data.
        snapshots: for a pooled volume, the directory for its snapshots.
        is_quiet: whether the data is unchanged since it was uploaded.
    """

    name: str
    sources: Collection[str]
    directory: Path
    line: str
    scan: DirectoryScan
    has_writers: bool
    snapshots: Path | None
    is_quiet: bool = False
    done_bytes: int = 0
    consistency: Consistency = "live"
    files: IncrementalDirectoryBackup | ResticVolumeBackup | None = None
    snapshot: tuple[Path, float] | None = None
    dump: tuple[Dump, BackupDataReference] | None = None
    witness: SnapshotObserver | None = None
    sync_base: BackupDataReference | None = None
    warning: str = ""
    excludes: tuple[str, ...] = ()
    is_excluded: FileFilter | None = None
    is_file: bool = False

    @property
    def host_path(self) -> str:
        return self.name if self.name.startswith("/") else ""

    @property
    def manifest_entry_name(self) -> str:
        return make_valid_name(self.name) if self.host_path else strip_namespace(self.name)

    def count(self, size_bytes: int) -> None:
        self.done_bytes += size_bytes


class CaptureSession:
    """Implements the steps of one backup on this node.

    A single trio task must run all steps, and close `stack` afterwards. The steps raise VolumeError and StoreError.
    """

    def __init__(self, deps: CaptureDeps, stack: AsyncExitStack, number: int) -> None:
        self._deps = deps
        self._stack = stack
        self._number = number
        self._is_full = False
        self._volumes: dict[str, _VolumeCapture] = {}
        self._freeze = WriterFreeze(deps.engine, (), 0.0)

    @property
    def read_bytes(self) -> int:
        """The total number of bytes read so far, over all passes."""
        return sum(each.done_bytes for each in self._volumes.values())

    @property
    def progress(self) -> Progress:
        sizes = [(each.done_bytes, each.scan.size_bytes) for each in self._volumes.values()]
        return Progress(sum(map(min, sizes)), sum(size for _, size in sizes))

    async def open(self, step: Opening) -> dict[str, VolumeFacts]:
        self._is_full = step.is_full
        await self._stack.enter_async_context(self._deps.slots.hold_slot(SLOT_WAIT_S))
        await self._deps.repositories.open().check()
        for name in step.volumes:
            if name.startswith("/"):
                self._volumes[name] = await self._open_host_path(name, step.excludes.get(name, ()))
                continue
            self._volumes[name] = await self._open_volume(name, step.excludes.get(name, ()))
            # Read the project folder's baseline (the record of the last deployed files) before the files themselves: a
            # baseline newer than the files would hide edits from the next deploy.
            if (base := await self._deps.data.read_last_sync_record(name)) is not None and len(
                base
            ) <= MAX_OBJECT_BYTES:
                stored = await self._deps.repositories.open().write_record(step.stack, step.point, "sync", base)
                self._volumes[name].sync_base = stored
        for volume in self._volumes.values():
            if volume.snapshots is None and volume.name not in step.dumped:
                await self._upload_volume_files(step, volume, volume.directory, time.time())
            else:
                volume.is_quiet = False
        await self._are_volumes_still_unchanged(self._get_step_volumes(step))
        return {v.name: VolumeFacts(v.snapshots is not None, v.scan.database) for v in self._volumes.values()}

    async def _open_volume(self, name: str, excludes: tuple[str, ...]) -> _VolumeCapture:
        found, snapshots = await self._stack.enter_async_context(self._deps.data.open_for_reading(name))
        if snapshots is not None:
            snapshots /= f"backup-{secrets.token_hex(8)}"
            with translate_disk_errors(name):
                await trio.Path(snapshots).mkdir()
            self._stack.push_async_callback(_remove_snapshots, snapshots)
        volume = await self._make_volume_capture(name, [found.name], Path(found.path), make_exclusion_filter(excludes))
        return replace(volume, line=self._deps.data.line(name), snapshots=snapshots, excludes=excludes)

    async def _open_host_path(self, path: str, excludes: tuple[str, ...]) -> _VolumeCapture:
        place = await self._stack.enter_async_context(self._deps.host_paths.open(path))
        sources = [path, *(source for source, real in place.writers.items() if paths_overlap(real, place.real))]
        with translate_path_errors(path):
            is_file = await trio.to_thread.run_sync(place.is_file)
            directory = (
                place.parent
                if is_file
                else await trio.to_thread.run_sync(self._stack.enter_context, place.open_as_directory())
            )
        is_excluded = (
            (lambda name: name != place.name)
            if is_file
            else also_exclude_work_directory(make_exclusion_filter(excludes))
        )
        volume = await self._make_volume_capture(path, sources, directory, is_excluded)
        return replace(volume, line=self._deps.node_id, excludes=excludes, is_file=is_file)

    async def _make_volume_capture(
        self, name: str, sources: Collection[str], directory: Path, is_excluded: FileFilter | None
    ) -> _VolumeCapture:
        has_writers = any(
            each.status == "running" for each in await list_containers_writing_volumes(self._deps.engine, sources)
        )
        settled_s = time.time() - (SETTLED_S if has_writers else _TICK_S)
        scan = await self._scan_volume_directory(name, directory, is_excluded)
        is_quiet = scan.fingerprint is not None and scan.changed_at_s < settled_s
        return _VolumeCapture(name, sources, directory, "", scan, has_writers, None, is_quiet, is_excluded=is_excluded)

    async def _scan_volume_directory(self, name: str, directory: Path, is_excluded: FileFilter | None) -> DirectoryScan:
        ordinary, checkpoint = self._deps.ordinary_files, trio.from_thread.check_cancelled
        with translate_disk_errors(name):
            scan = await trio.to_thread.run_sync(
                scan_directory, directory, checkpoint, is_excluded, ordinary.pop(name, ())
            )
        ordinary[name] = scan.ordinary
        if len(ordinary) > _MAX_REMEMBERED_VOLUMES:
            del ordinary[next(iter(ordinary))]
        return scan

    def _get_step_volumes(self, step: Step) -> list[_VolumeCapture]:
        return [self._volumes[name] for name in step.volumes]

    async def _open_file_backup(
        self, step: Step, volume: _VolumeCapture
    ) -> IncrementalDirectoryBackup | ResticVolumeBackup:
        if volume.files is None:
            repository = self._deps.repositories.open()
            previous = await repository.find_previous(step.stack, volume.manifest_entry_name)
            volume.files = await self._stack.enter_async_context(
                repository.begin_files(
                    step.stack,
                    step.point,
                    previous,
                    volume=volume.manifest_entry_name,
                    is_doubtful=self._is_full,
                    scratch=self._deps.scratch,
                    progress=volume.count,
                    is_excluded=volume.is_excluded,
                )
            )
        return volume.files

    async def _upload_volume_files(self, step: Step, volume: _VolumeCapture, directory: Path, began_s: float) -> None:
        with translate_disk_errors(volume.name):
            await (await self._open_file_backup(step, volume)).upload(directory, began_s=began_s)

    async def _are_volumes_still_unchanged(self, volumes: Sequence[_VolumeCapture]) -> bool:
        """Rescan the volumes that were unchanged, and return whether they all still are."""
        quiet = [each for each in volumes if each.is_quiet]
        for volume in quiet:
            scan = await self._scan_volume_directory(volume.name, volume.directory, volume.is_excluded)
            volume.is_quiet = scan.fingerprint == volume.scan.fingerprint
        return all(each.is_quiet for each in quiet)

    async def prepare_for_freeze(self, step: Step) -> None:
        pooled = [each for each in self._get_step_volumes(step) if each.snapshots is not None]
        for volume in pooled:
            volume.witness = await self._deps.find_witness(volume.name)
        if pooled:
            # A snapshot must first flush all dirty pages, so flush them before the freeze.
            with translate_disk_errors(pooled[0].name):
                await trio.to_thread.run_sync(btrfs.sync, pooled[0].directory)

    async def freeze_writers(self, step: Freezing) -> None:
        busy = [each for each in self._get_step_volumes(step) if step.limit_s and not each.is_quiet]
        self._freeze = WriterFreeze(
            self._deps.engine, [source for each in busy for source in each.sources], step.limit_s
        )
        self._stack.push_async_callback(self._freeze.aclose)
        await self._freeze.begin()

    async def capture_volumes_and_thaw(self, step: Step) -> str:
        volumes, freeze, is_instant = self._get_step_volumes(step), self._freeze, False
        try:
            if not freeze.problem:
                with trio.move_on_at(freeze.deadline_s):
                    is_instant = await self._take_snapshots(volumes)
                    for volume in volumes:
                        if volume.snapshots is None and not volume.is_quiet:
                            with translate_disk_errors(volume.name):
                                await (await self._open_file_backup(step, volume)).stage(volume.directory)
            await freeze.end()
        finally:
            await freeze.aclose()
        if freeze.problem or not is_instant or not await self._are_volumes_still_unchanged(volumes):
            return freeze.problem or "the volumes changed while they were captured"
        for volume in volumes:
            volume.consistency = "snapshot" if volume.snapshot else "frozen" if volume.has_writers else "stopped"
            if volume.witness is not None:
                await volume.witness.record_snapshot()
        return ""

    async def _take_snapshots(self, volumes: Sequence[_VolumeCapture]) -> bool:
        """Snapshot the pooled volumes among `volumes`, and return whether the snapshots are from one instant."""
        sources = {
            each.name: SnapshotSource(each.directory, each.snapshots) for each in volumes if each.snapshots is not None
        }
        for _ in range(_SNAPSHOT_ATTEMPTS if sources else 0):
            began_s, names = time.time(), dict.fromkeys(sources, secrets.token_hex(8))
            with translate_disk_errors(", ".join(sources)):
                taken = await trio.to_thread.run_sync(partial(try_consistent_snapshots, sources, {}, names))
            if taken is not None:
                for name, snapshot in taken.items():
                    self._volumes[name].snapshot = snapshot.path, began_s
                return True
        return not sources

    async def upload_database_dump(self, step: Dumping) -> None:
        (volume,), commands, stderr = self._get_step_volumes(step), self._deps.dumps, StderrTail()
        try:
            task = await commands.find_replica(volume.name, step.dump.app)
            repository, name = self._deps.repositories.open(), strip_namespace(volume.name)
            async with commands.run_approved_dump(volume.name, step.dump, task, stderr) as pieces:
                counted, size_bytes = _ByteCountingIterator(pieces, volume), volume.scan.size_bytes
                data = await repository.write_dump(
                    step.stack, step.point, counted, size_bytes, volume=name, is_doubtful=self._is_full
                )
        except DumpFailed as error:
            raise DumpFailed(stderr.append_to_error(str(error))) from error
        volume.dump, volume.consistency, volume.warning = (step.dump, data), "dump", "; ".join(stderr.warnings)

    async def read_live(self, step: Step) -> None:
        await self._are_volumes_still_unchanged(self._get_step_volumes(step))
        for volume in self._get_step_volumes(step):
            volume.snapshot = volume.witness = None
            volume.consistency = "stopped" if volume.is_quiet else "live"
            if not volume.is_quiet:
                await self._upload_volume_files(step, volume, volume.directory, time.time())

    async def finish(self, step: Finishing) -> list[VolumeEntry]:
        return [await self._finish_volume(step, volume) for volume in self._get_step_volumes(step)]

    async def _finish_volume(self, step: Finishing, volume: _VolumeCapture) -> VolumeEntry:
        if volume.dump is not None:
            dump, data = volume.dump
        else:
            if volume.snapshot is not None:
                await self._upload_volume_files(step, volume, *volume.snapshot)
            with translate_disk_errors(volume.name):
                files = await self._open_file_backup(step, volume)
                if isinstance(files, ResticVolumeBackup):
                    files.is_incomplete = step.is_incomplete
                dump, data = Dump(), await files.finish()
        # Files that vanish are skipped, so the archive of a deleted volume would look complete.
        if (
            not volume.host_path
            and (await self._deps.data.find_accessible_copy(volume.name)).name not in volume.sources
        ):
            raise VolumeBusy(f"the data of volume {strip_namespace(volume.name)} was replaced meanwhile")
        return VolumeEntry(
            name=volume.manifest_entry_name,
            consistency=volume.consistency,
            data=data,
            dump=dump.preset or "",
            app=dump.app or "",
            node=self._deps.node_id,
            line=volume.line,
            sync_base=volume.sync_base,
            warning=volume.warning,
            host_path=volume.host_path,
            is_file=volume.is_file,
            excludes=volume.excludes if volume.dump is None else (),
        )

    def register_base_backups(self) -> None:
        """Register the databases' snapshots as base backups, now that the recovery point has been stored."""
        for volume in self._volumes.values():
            if volume.witness is not None:
                volume.witness.on_stored(self._number)


class _ByteCountingIterator(AsyncIterator[bytes]):
    def __init__(self, pieces: AsyncIterator[bytes], volume: _VolumeCapture) -> None:
        self._pieces = pieces
        self._volume = volume

    async def __anext__(self) -> bytes:
        piece = await anext(self._pieces)
        self._volume.count(len(piece))
        return piece


async def _remove_snapshots(folder: Path) -> None:
    with trio.CancelScope(shield=True):
        try:
            await trio.to_thread.run_sync(remove_tree, folder)
        except OSError as error:
            # The next daemon removes them.
            log.warning("backup_snapshot_not_removed", folder=str(folder), reason=str(error))

"""Finds, lists, downloads and recovers the files that were not replicated before a volume failed over.

After a failover, the former writer retains its data as a "kept copy". The cluster state holds only the counts of its
changes, because file names need the same permissions as a backup. The list of changes is stored next to the copy's
subvolume, and is deleted with it.
"""

import os
import secrets
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import IO, cast

import msgspec
import structlog
import trio
from msgspec.structs import replace

from consensus import atomic_files
from consensus.commands import ReportComparisons
from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import Comparison, FailoverBaseline, KeptCopy
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.replica.background_proposals import retry_until_committed, try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError
from runtime.peers.chunks import Download, declare_upload
from runtime.peers.rpc import NodeRpc, Service
from runtime.supervision.workers import KeyedTaskSet
from runtime.volumes.archives.archive import read_archive
from runtime.volumes.archives.tar_writer import TarWriter
from runtime.volumes.data import VolumeData
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.file_access import MAX_ENTRIES
from runtime.volumes.gateway import (
    LIST_KEPT,
    PACK_KEPT,
    RECOVER_KEPT,
    VOLUME_ERRORS,
    KeptChanges,
    UnreplicatedFileSelection,
)
from runtime.volumes.kept.missing_file_merge import add_missing, fingerprint_paths
from runtime.volumes.kept.unreplicated_changes import list_changes, list_files_changed_since
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.mounting.usage_tracker import ALIVE
from runtime.volumes.pool.pool import PoolUnavailable, remove_tree
from runtime.volumes.results import (
    ArchiveRefused,
    PathMissing,
    UnreplicatedChange,
    VolumeBusy,
    VolumeError,
    VolumeNotHere,
)
from runtime.volumes.thread_streams import BlockingChunkReader

log = structlog.get_logger()

MAX_CHANGES = 100_000
"""Limits the memory that a list of changes uses. Beyond this, only the whole copy can be downloaded."""
STOP_TIMEOUT_S = 600.0
_POLL_S = 1.0
_CLOCK_SLACK_S = 1.0
_NO_BASE = "its node no longer has the snapshot that was promoted"
_PATHS_PER_CALL = 200
_DIGESTS = Service("volume.digests", tuple[str, list[bytes]], list[str], 300.0, VOLUME_ERRORS)
_ADD_MISSING = declare_upload("volume.add_missing", str, type(None), VOLUME_ERRORS, ArchiveRefused)


class UnreplicatedFiles:
    """Compares this node's kept copies, and serves the peer calls for their unreplicated files.

    The constructor registers the handlers, which raise VolumeError.
    """

    def __init__(
        self,
        *,
        fsm: StateMachine,
        proposer: Proposer,
        nodes: NodeRpc,
        engine: Engine,
        store: MirrorStore,
        data: VolumeData,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._nodes = nodes
        self._engine = engine
        self._store = store
        self._data = data
        self._caught_up = caught_up
        self._comparing = trio.Semaphore(2)
        self._compared: set[str] = set()
        self._recovering = trio.Lock()
        nodes.serve(LIST_KEPT, self._handle_list_changes)
        nodes.serve(RECOVER_KEPT, self._recover_missing_files)
        nodes.serve(_DIGESTS, self._list_live_digests)
        nodes.serve_streaming(PACK_KEPT, self._pack_selection)
        nodes.serve_streaming(_ADD_MISSING, self._add_missing_files_from_archive)

    async def run(self) -> None:
        """Compare new kept copies until cancelled.

        A stack's copies are reported together, so that its alert is complete when it is sent. A comparison that failed
        before this daemon started, perhaps in an older version, is repeated once.
        """
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                copies, by_stack = self._fsm.state.kept_copies, defaultdict[str, list[KeptCopy]](list)
                for copy in copies.values():
                    if copy.node_id == self._nodes.node_id and copy.base is not None and self._needs_comparison(copy):
                        by_stack[copy.namespace].append(copy)
                workers.update(
                    {
                        frozenset((copy.id, copy.base) for copy in due): (
                            f"stack {name}",
                            partial(self._compare_and_report, due),
                        )
                        for name, due in by_stack.items()
                        if all(copy.found for copy in due)
                    }
                )
                # Pin the base snapshots: this node is now a mirror, and would delete its old snapshots on receiving a
                # new one.
                bases = [
                    self._get_base_snapshot_path(copy.base) for due in by_stack.values() for copy in due if copy.base
                ]
                with self._store.pin(bases):
                    await self._fsm.wait_for_change(kept_copies=copies)

    def _needs_comparison(self, copy: KeptCopy) -> bool:
        return copy.comparison is None or (bool(copy.comparison.problem) and copy.id not in self._compared)

    async def _compare_and_report(self, copies: Sequence[KeptCopy]) -> None:
        await self._caught_up()
        results = {}
        for copy in copies:
            try:
                results[copy.id] = await self._compare_with_base_snapshot(copy)
            except (OSError, PoolUnavailable, VolumeError) as error:
                log.warning("kept_copy_not_compared", copy=copy.id, reason=str(error))
                results[copy.id] = Comparison(problem=getattr(error, "strerror", None) or str(error))
        if any(copy.comparison != results[copy.id] for copy in copies):
            await retry_until_committed(self._proposer, ReportComparisons(self._nodes.node_id, results))
        self._compared.update(results)

    async def _compare_with_base_snapshot(self, copy: KeptCopy) -> Comparison:
        assert copy.base is not None
        await self._wait_until_unused(copy)
        await self._store.pool.open()
        base, skipped = self._get_base_snapshot_path(copy.base), copy.base.databases
        kept, has_base = self._get_subvolume_path(copy), "" in skipped or base.exists()
        if has_base:
            found = list_changes(kept, base, skipped, trio.from_thread.check_cancelled)
        else:
            since_s = self._find_promoted_data_time_s(copy) - _CLOCK_SLACK_S
            found = list_files_changed_since(kept, since_s, skipped, trio.from_thread.check_cancelled)
        async with self._comparing:
            changes = await trio.to_thread.run_sync(
                lambda: sorted(islice(found, MAX_CHANGES + 1), key=_change_sort_key)
            )
        if len(changes) > MAX_CHANGES:
            raise VolumeError(f"more than {MAX_CHANGES} files differ")
        is_identical = not changes and not skipped
        try:
            changes = await self._recheck_missing_in_live_volume(copy, changes)
        except VolumeError as error:
            # The list is still accurate for the moment of the failover, and a recovery checks again.
            log.info("kept_files_not_checked", copy=copy.id, reason=str(error))
        if not (has_base or changes):
            # Timestamps cannot prove that nothing was lost, so the alert must stay.
            raise VolumeNotHere(_NO_BASE)
        return replace(await self._save(copy, changes), is_identical=is_identical)

    def _find_promoted_data_time_s(self, copy: KeptCopy) -> float:
        """Return the Unix time up to which the copy's data was replicated. Raises VolumeNotHere."""
        group = find_volume_group(self._fsm.state, copy.volume)
        promotion = None if group is None else group.promotion
        if promotion is None or (promotion.former, promotion.at_s) != (copy.node_id, copy.kept_at_s):
            raise VolumeNotHere(_NO_BASE)
        return promotion.data_at_s

    async def _wait_until_unused(self, copy: KeptCopy) -> None:
        """Wait until no container writes to the copy. A partitioned node's containers still run when it rejoins."""
        problem = "a container still writes to it"
        with trio.move_on_after(STOP_TIMEOUT_S):
            while True:
                try:
                    containers = await self._engine.list({})
                    if not any(each.status in ALIVE and copy.engine_name in each.writes for each in containers):
                        return
                except EngineError as error:
                    problem = f"the container engine has failed: {error}"
                await trio.sleep(_POLL_S)
        raise VolumeBusy(problem)

    async def _recheck_missing_in_live_volume(
        self, copy: KeptCopy, changes: list[UnreplicatedChange]
    ) -> list[UnreplicatedChange]:
        """Drop the "missing" files that the live volume now has, or mark them as modified if their contents differ."""
        missing = [each for each in changes if each.kind == "missing"]
        left = [each for each in changes if each.kind != "missing"]
        for start in range(0, len(missing), _PATHS_PER_CALL):
            part = missing[start : start + _PATHS_PER_CALL]
            request = copy.volume, [each.path for each in part]
            digests = await self._nodes.call(self._find_current_writer_node(copy), _DIGESTS, request)
            for change, live in zip(part, digests, strict=True):
                if not live:
                    left.append(change)
                elif [live] != await trio.to_thread.run_sync(
                    fingerprint_paths, self._get_subvolume_path(copy), [change.path]
                ):
                    left.append(replace(change, kind="modified"))
        return sorted(left, key=_change_sort_key)

    async def _save(self, copy: KeptCopy, changes: list[UnreplicatedChange]) -> Comparison:
        await trio.to_thread.run_sync(
            atomic_files.write, self._get_change_list_path(copy), msgspec.msgpack.encode(changes)
        )
        counts = Counter(each.kind for each in changes)
        return Comparison(missing=counts["missing"], modified=counts["modified"], deleted=counts["deleted"])

    async def _load_change_list(self, copy_id: str) -> tuple[KeptCopy, list[UnreplicatedChange]]:
        if (copy := self._fsm.state.kept_copies.get(copy_id)) is None:
            raise VolumeNotHere(f"kept copy {copy_id} was deleted or restored")
        try:
            stored = await trio.to_thread.run_sync(self._get_change_list_path(copy).read_bytes)
            return copy, msgspec.msgpack.decode(stored, type=list[UnreplicatedChange])
        except (OSError, msgspec.DecodeError) as error:
            raise VolumeError(f"the list of changes of kept copy {copy_id} cannot be read: {error}") from error

    def _get_subvolume_path(self, copy: KeptCopy) -> Path:
        return self._store.pool.get_subvolume_path(copy.engine_name)

    def _get_change_list_path(self, copy: KeptCopy) -> Path:
        return self._get_subvolume_path(copy).with_name("unreplicated.msgpack")

    def _get_base_snapshot_path(self, base: FailoverBaseline) -> Path:
        return self._store.get_folder(base.key) / base.snapshot

    def _find_current_writer_node(self, copy: KeptCopy) -> str:
        volume = self._fsm.state.volumes.get(copy.volume)
        if volume is None or volume.namespace != copy.namespace or volume.snapshot or volume.node_id is None:
            raise VolumeBusy(f"volume {strip_namespace(copy.volume)} was deleted or reset since the failover")
        if is_node_lost_or_removed(self._fsm.state, volume.node_id):
            raise VolumeBusy(f"volume {strip_namespace(copy.volume)} is on node {volume.node_id}, which is down")
        return volume.node_id

    # -- user requests

    async def _handle_list_changes(self, request: UnreplicatedFileSelection) -> KeptChanges:
        _, changes = await self._load_change_list(request.copy_id)
        changes = await trio.to_thread.run_sync(_select_changes_under, changes, request.paths)
        return KeptChanges(changes[:MAX_ENTRIES], len(changes))

    @asynccontextmanager
    async def _pack_selection(self, request: UnreplicatedFileSelection) -> AsyncIterator[AsyncIterator[bytes]]:
        copy, changes = await self._load_change_list(request.copy_id)
        async with self._pack_changed_files(
            copy, await trio.to_thread.run_sync(_select_changes_under, changes, request.paths)
        ) as pieces:
            yield pieces

    def _pack_changed_files(self, copy: KeptCopy, changes: Iterable[UnreplicatedChange]) -> Download:
        paths = [os.fsdecode(each.path) for each in changes if each.kind != "deleted"]
        return self._data.backup(
            copy.volume,
            "gzip",
            kept=copy.engine_name,
            make_writer=partial(_SelectedPathsTarWriter, paths),
            is_partial=True,
        )

    async def _recover_missing_files(self, request: UnreplicatedFileSelection) -> int:
        async with self._recovering:
            copy, changes = await self._load_change_list(request.copy_id)
            chosen = [
                each
                for each in await trio.to_thread.run_sync(_select_changes_under, changes, request.paths)
                if each.is_recoverable
            ]
            if chosen:
                async with self._pack_changed_files(copy, chosen) as pieces:
                    await self._nodes.call_streaming(
                        self._find_current_writer_node(copy), _ADD_MISSING, copy.volume, pieces
                    )
            with translate_disk_errors(copy.volume):
                left = await self._recheck_missing_in_live_volume(copy, changes)
                comparison = await self._save(copy, left)
            if copy.comparison is not None and copy.comparison.may_have_unreplicated_changes:
                attempt = await try_propose(self._proposer, ReportComparisons(copy.node_id, {copy.id: comparison}))
                if not attempt.is_accepted:
                    raise VolumeBusy(f"the files were copied, but that was not recorded: {attempt.problem}; try again")
            return len({each.path for each in chosen} - {each.path for each in left})

    # -- on the volume's current node

    async def _list_live_digests(self, request: tuple[str, list[bytes]]) -> list[str]:
        name, paths = request
        with translate_disk_errors(name):
            return await trio.to_thread.run_sync(
                fingerprint_paths, Path((await self._data.find_accessible_copy(name)).path), paths
            )

    async def _add_missing_files_from_archive(self, name: str, pieces: AsyncIterator[bytes]) -> None:
        """Add an archive's missing files to a volume, unpacking it aside first so a failed transfer changes nothing."""
        try:
            await self._store.pool.open()
        except PoolUnavailable as error:
            raise VolumeError(f"the storage pool of node {self._nodes.node_id} is not available: {error}") from error
        staged = self._store.pool.root / "tmp" / f"recovered-{secrets.token_hex(8)}"

        def add(directory: Path) -> None:
            staged.mkdir()
            try:
                read_archive(staged, cast(IO[bytes], BlockingChunkReader(pieces)))
                add_missing(staged, directory)
            finally:
                remove_tree(staged)

        async with self._data.open_for_editing(name) as directory:
            await trio.to_thread.run_sync(add, directory)


class _SelectedPathsTarWriter(TarWriter):
    """A tar writer that packs only `paths` and their parent directories."""

    def __init__(self, paths: Iterable[str], root: str, write: Callable[[bytes], object]) -> None:
        super().__init__(root, write)
        self._names = {f"./{each}" for path in map(Path, paths) for each in (path, *path.parents)}

    def _open_and_visit_entry(self, name: str) -> list[str]:
        return [each for each in super()._open_and_visit_entry(name) if f"{name}/{each}" in self._names]


def _change_sort_key(change: UnreplicatedChange) -> tuple[bool, bytes]:
    return not change.is_recoverable, change.path


def _select_changes_under(changes: list[UnreplicatedChange], paths: Sequence[str]) -> list[UnreplicatedChange]:
    """Return the changes at or below `paths`, or all if `paths` is empty. Raises PathMissing."""
    wanted = {Path(path) for path in paths}
    if not wanted:
        return changes
    selected, used = [], set()
    for change in changes:
        path = Path("/", os.fsdecode(change.path))
        if matches := wanted.intersection((path, *path.parents)):
            selected.append(change)
            used |= matches
    if unused := wanted - used:
        raise PathMissing(f"path: the copy has no unreplicated change at {str(min(unused))!r}")
    return selected

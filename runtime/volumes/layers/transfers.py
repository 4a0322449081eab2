"""Copies files from a stopped container's writable layer into the new volumes of its successor.

See consensus/model/data_transfer.py.
"""

from collections.abc import AsyncIterator, Callable, Collection, Mapping

import structlog

from consensus.commands import FinishDataTransfer
from consensus.model.data_transfer import DataTransfer, TransferredPath
from consensus.model.database_data_paths import is_within
from consensus.model.namespace import strip_namespace
from consensus.model.task_wait_reasons import AwaitsWriter
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.data_transfers import find_pending_transfer
from consensus.replica.state_machine import StateMachine
from runtime import labels
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import ContainerNotFound, EngineError, EngineUnavailable, NoSuchFile
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.results import VolumeBusy, VolumeError
lazy from runtime.volumes.layers import container_copy

log = structlog.get_logger()

_UNTRUNCATED_CHANGES_LIMIT = 1000
"""A list with fewer changes than this cannot have been truncated, even if its paths have the maximum length."""


class ContainerToVolumeCopier:
    """Runs the container-to-volume data transfers on this node.

    Methods raise VolumeBusy if the caller must retry later. `own` holds the labels of this node's containers.
    """

    def __init__(
        self,
        engine: Engine,
        volumes: VolumeProvider,
        cleaner: VolumeCopyReconciler,
        fsm: StateMachine,
        own: Mapping[str, str],
    ) -> None:
        self._engine = engine
        self._volumes = volumes
        self._cleaner = cleaner
        self._fsm = fsm
        self._own = own
        self._copied: dict[str, list[str]] = {}

    def list_copied_paths(self, engine_id: str) -> list[str]:
        """Return the container's paths that were copied since it last ran, as far as this daemon knows."""
        return self._copied.get(engine_id, [])

    def forget_copied_paths(self, engine_id: str) -> None:
        """Record that the container is started again, or is gone."""
        self._copied.pop(engine_id, None)

    async def wait_for_pending_transfers(
        self, task_id: str, volumes: Collection[str], waiting: Callable[[str, AwaitsWriter], None]
    ) -> None:
        """Wait until any pending transfers into `volumes` have finished.

        `waiting` is called with the reason for the wait. Reporting that reason makes the leader stop the old replica.
        """
        has_waited = False
        while True:
            index, state = self._fsm.watch.index, self._fsm.state
            row = next(filter(None, (find_pending_transfer(state, name) for name in volumes)), None)
            task = state.tasks.get(task_id)
            if has_waited and (task is None or not task.wanted):
                raise VolumeBusy(f"container {task_id} is no longer wanted")
            if row is None or row.node_id != self._volumes.node_id:
                return
            if row.task_id not in state.tasks and not await self._engine.list({**self._own, labels.TASK: row.task_id}):
                # The node was lost, and has rejoined without the container.
                await self._record_transfer_end(row)
                continue
            paths = ", ".join(each.path for each in row.paths)
            waiting(f"waits for the copy of {paths} from {row.task_id}", AwaitsWriter(row.task_id))
            await self._fsm.watch.wait_past_index(index)
            has_waited = True

    async def copy_before_removal(self, container_id: str, engine_id: str) -> None:
        """Copy a stopped container's files if a transfer needs them, before the container is removed.

        Raises VolumeBusy while the container must be kept. The replica's sidecar containers are kept for as long as its
        main container is, because the main container can restart only in the same network.
        """
        task_id = labels.get_parent_task_id(container_id)
        row = self._fsm.state.data_transfers.get(task_id)
        if row is not None and row.status == "pending" and task_id == container_id:
            await self._copy_all_paths(row, engine_id)
        state = self._fsm.state
        row, task = state.data_transfers.get(task_id), state.tasks.get(task_id)
        if row is not None and (row.status != "reverted" or (task is not None and task.wanted)):
            raise VolumeBusy("kept with its files until the update has completed")

    async def _copy_all_paths(self, row: DataTransfer, engine_id: str) -> None:
        for each in row.paths:
            try:
                await self._copy_path_to_volume(row, each, engine_id)
            except VolumeBusy, EngineUnavailable, ContainerNotFound:
                raise
            except (EngineError, VolumeError, OSError) as error:
                name = strip_namespace(each.volume)
                problem = f"{each.path} cannot be copied into volume {name}: {error}"
                log.warning("data_transfer_failed", task=row.task_id, reason=problem)
                await self._record_transfer_end(row, problem)
                # Suggest deleting the volume only if this transfer was to fill it, since it then holds no other data.
                is_empty = row.fills_volume(each.volume)
                discard = f"hivemind volume rm --force {each.volume}" if is_empty else f"docker rm {engine_id[:12]}"
                raise VolumeBusy(f"{problem}; the container is kept, unless you give up with `{discard}`") from error
        self._copied[engine_id] = [each.path for each in row.paths]
        await self._record_transfer_end(row)

    async def _copy_path_to_volume(self, row: DataTransfer, item: TransferredPath, engine_id: str) -> None:
        name, state = item.volume, self._fsm.state
        if name not in state.volumes:
            return  # A user has deleted the volume, and with it the data.
        copy = find_live_copy(state, name, row.node_id)
        if copy is not None and copy.line == item.line:
            with self._volumes.uses.guard_container_start([name]):
                await self._fill_from_container(
                    row, item.path, engine_id, await self._volumes.ensure_engine_volume(name)
                )
            return
        if item.line is None and await self._is_container_path_unchanged(engine_id, item.path):
            return
        # The volume already has other data, so fill a spare copy. The cleaner reports an unrecorded copy as retained.
        spare = self._volumes.new_name(name)
        self._cleaner.mark_copy_filling(spare)
        try:
            await self._fill_from_container(
                row, item.path, engine_id, await self._volumes.create_empty_copy(name, spare, like=name)
            )
        except EngineError, VolumeError, OSError:
            if await self._volumes.find_copy(spare) is not None:
                await self._volumes.remove(spare)
            raise
        finally:
            self._cleaner.filled(spare)

    async def _is_container_path_unchanged(self, engine_id: str, path: str) -> bool:
        """Return whether the container has certainly written nothing below `path`, apart from its mounts."""
        changes = await self._engine.list_changes(engine_id)
        return len(changes) < _UNTRUNCATED_CHANGES_LIMIT and not any(
            each != path and is_within(each, path) for each in changes
        )

    async def _fill_from_container(self, row: DataTransfer, path: str, engine_id: str, target: VolumeState) -> None:
        try:
            # The trailing slash makes the engine follow a symbolic link, and reject a file.
            async with self._engine.read_files(engine_id, f"{path}/") as pieces:
                await container_copy.unpack_archive_into_volume(
                    self._engine, target, _CancellableChunks(pieces, self._fsm, row), path, row.skipped, self._own
                )
        except NoSuchFile:
            # The engine returns the same status for a missing container, in which case this call raises.
            await self._engine.inspect(engine_id)
        else:
            log.info("data_transferred", task=row.task_id, path=path, volume=target.name)

    async def _record_transfer_end(self, row: DataTransfer, problem: str = "") -> None:
        command = FinishDataTransfer(row.node_id, row.task_id, row.deployment_id, problem)
        await self._volumes.commit_volume_command(row.paths[0].volume, command)


class _CancellableChunks(AsyncIterator[bytes]):
    """Iterates over an archive's chunks while the transfer is pending.

    Raises VolumeBusy after a rollback, so that the old container can restart immediately.
    """

    def __init__(self, chunks: AsyncIterator[bytes], fsm: StateMachine, row: DataTransfer) -> None:
        self._chunks = chunks
        self._fsm = fsm
        self._row = row

    async def __anext__(self) -> bytes:
        if self._fsm.state.data_transfers.get(self._row.task_id) != self._row:
            raise VolumeBusy("the copy of its files was cancelled")
        return await anext(self._chunks)

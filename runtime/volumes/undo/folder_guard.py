"""Protects a volume that is in use while a client's folder is synced to it, or while a sync is undone.

It saves the files that will be replaced, and stops or freezes the containers that write to the volume.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, AsyncExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Protocol

import trio

from consensus.commands import RemoveTasks
from consensus.model.namespace import strip_namespace
from consensus.queries.backups.undo_copies import (
    describe_retention,
    find_dump_load,
    get_undo_retention_s,
    supports_partial_undo,
)
from runtime import labels
from runtime.engine.base import ContainerState, Engine, VolumeState
from runtime.volumes.freezer import find_freezer_files, freeze
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.usage_tracker import ALIVE
from runtime.volumes.results import VolumeBusy
from runtime.volumes.sync import folder_undo
from runtime.volumes.sync.folder_plan import FolderIndex, SyncPlan, is_within
from runtime.volumes.sync.folder_sync import VolumeFiles
from runtime.volumes.sync.folder_undo import FILES, SyncUndoRecord
from runtime.volumes.undo.undo_copies import MAX_FREEZE_S, UndoCopies, can_snapshot

STOP_MARGIN_S = 60.0
"""How long a container may take to stop, beyond its drain timeout and its grace period."""
_POLL_S = 0.1
_DEPLOY = "a deploy of its folder"


class MakeUndoCopy(Protocol):
    async def __call__(self, cause: str, *, is_sync: bool, fill: Callable[[Path], None] | None = None) -> VolumeState:
        """Create and record an undo copy: a full copy, or a partial one that `fill` writes in a thread."""


class VolumeSyncGuard:
    """Protects volume `name`, whose live copy is `found`, during one sync or undo; see `folder_sync.SyncGuard`.

    Call the synchronous methods from the worker thread. Containers stay stopped or frozen until `stack` is closed. All
    methods may raise VolumeError, EngineError or OSError.
    """

    def __init__(
        self,
        engine: Engine,
        provider: VolumeProvider,
        name: str,
        found: VolumeState,
        keep: MakeUndoCopy,
        stack: AsyncExitStack,
    ) -> None:
        self._engine = engine
        self._provider = provider
        self._name = name
        self._found = found
        self._keep = keep
        self._stack = stack
        self._is_stopped = False

    def stop_writers(self) -> None:
        trio.from_thread.run(partial(self._stop_volume_containers, with_readers=False))

    @contextmanager
    def prepare_undo(self, plan: SyncPlan, index: FolderIndex, volume: VolumeFiles) -> Iterator[str]:
        changes = folder_undo.build_undo_record(plan, index.entries, volume)
        is_routine = not (plan.stores.replaced or any(is_within(path, index.overwrite) for path in changes.replaced))
        remark, files = trio.from_thread.run(self._save_files_before_sync, plan, changes, volume, is_routine)
        if plan.stores.idle and not self._is_stopped:
            trio.from_thread.run(self._freeze_writers)
        with self._roll_back_on_failure(changes, files):
            yield remark

    def undo(self, partial_copy: Path) -> None:
        """Roll back the sync that saved `partial_copy`, first saving the files that the rollback replaces."""
        earlier = folder_undo.read_undo_record(partial_copy)
        trio.from_thread.run(partial(self._stop_volume_containers, with_readers=True))
        volume = VolumeFiles(Path(self._found.path))
        plan, entries = folder_undo.plan_revert(earlier, volume)
        changes = folder_undo.build_undo_record(plan, entries, volume)
        fill = partial(folder_undo.write_undo_copy, changes, volume)
        kept = trio.from_thread.run(partial(self._keep, "an undo", is_sync=False, fill=fill))
        with self._roll_back_on_failure(changes, Path(kept.path, FILES)):
            folder_undo.apply_revert(plan, entries, volume, partial_copy / FILES)

    def _roll_back_on_failure(self, changes: SyncUndoRecord, files: Path | None) -> AbstractContextManager[None]:
        if files is None or not self._is_stopped:
            return nullcontext()
        return folder_undo.roll_back_on_failure(Path(self._found.path), changes, files)

    async def _save_files_before_sync(
        self, plan: SyncPlan, changes: SyncUndoRecord, volume: VolumeFiles, is_routine: bool
    ) -> tuple[str, Path | None]:
        """Save the files that the sync will replace.

        Return the message for the user (`SyncReport.kept`), and the directory with the saved files.
        """
        state, replaced = self._provider.state(), plan.stores.replaced
        # A copy that contains a database is recorded like the undo copy of a restore, so that routine deploys do not
        # evict it.
        keep = partial(
            self._keep, f"{_DEPLOY}, which replaced a database" if replaced else _DEPLOY, is_sync=not replaced
        )
        if get_undo_retention_s(state) and supports_partial_undo(state) and not await can_snapshot(self._found):
            kept = await keep(fill=partial(folder_undo.write_undo_copy, changes, volume))
            files = Path(kept.path, FILES)
        elif not changes.replaced and not (get_undo_retention_s(state) and await can_snapshot(self._found)):
            return "", None
        elif lack := await UndoCopies(self._engine, self._provider).explain_no_undo_copy(
            self._found, is_load=False, is_routine=is_routine
        ):
            if replaced and get_undo_retention_s(state):
                raise VolumeBusy(
                    f"the database in volume {strip_namespace(self._name)!r} stays, since it cannot be kept: {lack}"
                )
            return f"the replaced files are not kept: {lack}", None
        else:
            files = Path((await keep()).path)
        if (row := self._provider.find(self._name)) is None:
            raise VolumeBusy(f"volume {strip_namespace(self._name)!r} was deleted meanwhile")
        return f"the previous data is kept {describe_retention(state, row)}", files

    async def _freeze_writers(self) -> None:
        """Freeze the volume's writers, so that they cannot open an idle database while it mixes old and new files."""
        self._stack.enter_context(self._provider.uses.replacing(self._name))
        switches = await trio.to_thread.run_sync(find_freezer_files, await self._engine.list({}), [self._found.name])
        await self._stack.enter_async_context(freeze(switches, MAX_FREEZE_S))

    async def _stop_volume_containers(self, *, with_readers: bool) -> None:
        """Stop the volume's containers by having the cluster replace them.

        The replacements start when `stack` is closed or the daemon dies.
        """
        provider, name = self._provider, self._name
        self._stack.enter_context(provider.uses.replacing(name))
        retired: set[str] = set()
        deadline_s = trio.current_time() + STOP_MARGIN_S
        while True:
            # Check in this order, so that a container that finishes starting in between is not missed.
            is_starting = provider.uses.has_starting_container(name)
            users = [each for each in await self._engine.list({}) if self._uses_volume(each, with_readers=with_readers)]
            if not users and not is_starting:
                break
            if new := {self._require_restartable_task_id(each) for each in users} - retired:
                await provider.commit_volume_command(name, RemoveTasks(sorted(new)))
                retired |= new
                deadline_s = trio.current_time() + STOP_MARGIN_S + max(map(self._compute_stop_timeout_s, retired))
            if trio.current_time() >= deadline_s:
                raise VolumeBusy(
                    f"the containers of volume {strip_namespace(name)!r} do not stop, so no file was changed"
                )
            await trio.sleep(_POLL_S)
        if (await provider.ensure_engine_volume(name)).name != self._found.name:
            raise VolumeBusy(f"the data of volume {strip_namespace(name)!r} was replaced during the backup")
        self._is_stopped = True

    def _uses_volume(self, container: ContainerState, *, with_readers: bool) -> bool:
        if container.status not in ALIVE:
            return False
        is_reader = self._is_managed_container(container) and self._provider.uses.is_mounted(self._name, container)
        return self._found.name in container.writes or (with_readers and is_reader)

    def _is_managed_container(self, container: ContainerState) -> bool:
        return labels.belongs_to_this_node(container.labels, self._provider.cluster_id, self._provider.node_id)

    def _require_restartable_task_id(self, container: ContainerState) -> str:
        """Return the container's task ID. Raises VolumeBusy unless the cluster would restart the container."""
        state, name = self._provider.state(), strip_namespace(self._name)
        if not self._is_managed_container(container):
            raise VolumeBusy(f"container {container.name}, which Hivemind does not manage, writes to volume {name!r}")
        task_id = labels.get_parent_task_id(container.labels.get(labels.TASK, ""))
        if (task := state.tasks.get(task_id)) is not None and task.run:
            raise VolumeBusy(f"volume {name!r} is used by run {task.run}: wait for it to finish")
        if (row := self._provider.find(self._name)) is not None and (load := find_dump_load(state, row)) is not None:
            raise VolumeBusy(f"dump {load.backup} is being restored to volume {name!r}: wait for it to finish")
        return task_id

    def _compute_stop_timeout_s(self, task_id: str) -> float:
        state = self._provider.state()
        if (task := state.tasks.get(task_id)) is None:
            return 0.0
        spec = state.resolve_task_spec(task)
        return spec.drain_timeout_s + spec.stop_grace_period_s

"""Takes the required volume snapshots before an updated app or stack starts a container or its `pre` hook."""

import math
import operator
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import structlog
import trio

from consensus.commands import Batch, CloseDeployPoint, RecordUpdateSnapshot, RequestDeployPoint
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import strip_namespace
from consensus.model.pre_update_snapshot import UpdateSnapshot
from consensus.model.stack_deploy import POINT_FREEZE_S, StackDeploy
from consensus.model.volume_copies import is_pooled, make_unique_engine_name
from consensus.queries.backups.deploy_recovery_points import (
    find_deploy_delaying_task_start,
    list_deploys_awaiting_snapshots,
    list_due_snapshots,
)
from consensus.queries.volumes.update_snapshots import (
    find_due_snapshot,
    get_snapshot_limit,
    list_awaited_snapshots,
    list_snapshots_due_before_hooks,
    list_update_snapshots,
)
from runtime.engine.base import ContainerState, VolumeState
from runtime.engine.errors import EngineError
from runtime.volumes.copy_reconciler import VolumeCopyReconciler
from runtime.volumes.copying.directory_replacement import copy_contents, replace_contents
from runtime.volumes.freezer import find_freezer_files, freeze
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.volumes import PoolFailed
from runtime.volumes.results import VolumeBusy, VolumeError

log = structlog.get_logger()

_HOOK_WAIT_S = 5.0
"""How long a hook waits for its snapshots before its status reports the wait."""
_RETRY_S = 2.0
RECOVERY_POINT_WAIT_S = 15.0
"""How long a deploy waits for snapshots from a node that hangs or is not yet known to be down."""


class PreUpdateSnapshotTaker:
    """Takes this node's pre-update snapshots; see `consensus.model.pre_update_snapshot`.

    `list_containers` returns this node's containers.
    """

    def __init__(
        self,
        provider: VolumeProvider,
        cleaner: VolumeCopyReconciler,
        list_containers: Callable[[], Iterable[ContainerState]],
    ) -> None:
        self._list_containers = list_containers
        self._unrecorded: dict[str, RecordUpdateSnapshot] = {}
        self._provider = provider
        self._cleaner = cleaner
        self._lock = trio.Lock()
        self._changed = trio.Event()
        self._seen: tuple[object, ...] = ()

    def on_state_change(self) -> None:
        """Wake the tasks that are waiting for snapshots. Call this after each change to the cluster state."""
        state = self._provider.state()
        tables = state.update_snapshots, state.volumes
        is_same = self._seen and all(map(operator.is_, tables, self._seen, strict=True))
        if (state.update_snapshots or self._seen) and not is_same:
            self._seen = tables if state.update_snapshots else ()
            self._changed.set()
            self._changed = trio.Event()

    async def run(self) -> None:
        """Take this node's snapshots for waiting hooks and deploys, wherever those run, until cancelled."""
        while True:
            changed = self._changed
            are_done = await self.take_snapshots_for_hooks(), await self.take_snapshots_for_deploys()
            pause_s = math.inf if all(are_done) else _RETRY_S
            with trio.move_on_after(pause_s):
                await changed.wait()

    async def take_snapshots_for_hooks(self) -> bool:
        """Take this node's snapshots for waiting hooks, or record why they fail. Return False if any is still due."""
        provider, is_done = self._provider, True
        async with self._lock:
            state = provider.state()
            for name, due in list_snapshots_due_before_hooks(state):
                if state.volumes[name].node_id == provider.node_id and not due.problem:
                    try:
                        await self._snapshot_or_report_failure(name, due)
                    except (VolumeError, EngineError) as error:
                        log.info("update_snapshot_delayed", volume=name, reason=str(error))
                        is_done = False
        return is_done

    async def _snapshot_or_report_failure(self, name: str, due: UpdateSnapshot) -> None:
        try:
            await self._take_snapshot(name, due)
        except EngineError as error:
            if error.temporary:
                raise
            failure = RecordUpdateSnapshot(name, due.name, self._provider.node_id, problem=str(error))
            await self._provider.commit_volume_command(name, failure)

    async def take_snapshots_for_deploys(self) -> bool:
        """Take this node's snapshots for the recovery points of deploys. Return False if a retry is needed."""
        is_done = True
        async with self._lock:
            rows = list_deploys_awaiting_snapshots(self._provider.state())
            for step in [
                *(partial(self._take_recovery_point, row) for row in rows),
                partial(self._remove_late_snapshots),
            ]:
                try:
                    await step()
                except (VolumeError, EngineError, OSError) as error:
                    log.info("deploy_point_delayed", reason=str(error))
                    is_done = False
        return is_done

    async def _take_recovery_point(self, row: StackDeploy) -> None:
        """Take this node's snapshots for one deploy's recovery point, to which the stack's data can be rolled back.

        Writers stay frozen until all nodes have taken their snapshots, so that the snapshots are consistent with each
        other.
        """
        provider, state = self._provider, self._provider.state()
        pending = {name: due for name, due in list_due_snapshots(state, row).items() if not due.problem}
        own = {name: due for name, due in pending.items() if state.volumes[name].node_id == provider.node_id}
        if not own or row.point is None:
            return
        found = {name: await provider.ensure_engine_volume(name) for name in own}
        writers = list(self._list_containers()) if len(row.point.snapshots) > 1 else []
        switches = await trio.to_thread.run_sync(find_freezer_files, writers, {each.name for each in found.values()})
        async with freeze(switches, POINT_FREEZE_S):
            thaw_at_s = trio.current_time() + POINT_FREEZE_S
            records = [await self._snapshot_for_recovery_point(name, due, found[name]) for name, due in own.items()]
            await provider.commit_volume_command(min(own), Batch([*records]))
            with trio.move_on_at(thaw_at_s):
                while switches and list_due_snapshots(provider.state(), row):
                    await self._changed.wait()

    async def _snapshot_for_recovery_point(
        self, name: str, due: UpdateSnapshot, found: VolumeState
    ) -> RecordUpdateSnapshot:
        try:
            record = self._unrecorded[due.name] = await self._create_snapshot_copy(name, due, found)
        except (EngineError, OSError) as error:
            return RecordUpdateSnapshot(name, due.name, self._provider.node_id, problem=str(error))
        return record

    async def _remove_late_snapshots(self) -> None:
        """Remove snapshots that finished after the deploy stopped waiting, or they would be reported as lost data."""
        for name, record in list(self._unrecorded.items()):
            state = self._provider.state()
            if name not in state.volumes:
                if any(each.name == name for each in list_update_snapshots(state, record.volume)):
                    continue
                await self._provider.remove(record.engine_name)
            del self._unrecorded[name]

    async def take_due_snapshots(self, task_id: str, mounts: Iterable[VolumeMount]) -> None:
        """Take or wait for the snapshots that are required before the task may write to `mounts`.

        Call this after the task's predecessor has ended.

        Raises:
            VolumeBusy: the cluster cannot record a snapshot now, or a hook is still waiting for one.
            EngineError: a snapshot failed. The update then fails, and the data is unchanged.
        """
        await self._wait_for_recovery_point(task_id)
        await self._wait_for_hook_snapshots(task_id)
        for mount in mounts:
            if not mount.read_only and self._find_due_local_snapshot(task_id, mount.name) is not None:
                async with self._lock:
                    if (due := self._find_due_local_snapshot(task_id, mount.name)) is not None:
                        await self._take_snapshot(mount.name, due)

    async def _wait_for_recovery_point(self, task_id: str) -> None:
        if (row := self._find_awaited_deploy(task_id)) is None:
            return
        await self._propose(row, RequestDeployPoint(task_id))
        with trio.move_on_after(RECOVERY_POINT_WAIT_S):
            while list_due_snapshots(self._provider.state(), self._find_awaited_deploy(task_id) or row):
                await self._changed.wait()
        if (late := self._find_awaited_deploy(task_id)) is not None and late.id == row.id:
            await self._propose(row, CloseDeployPoint(row.id))
        if self._find_awaited_deploy(task_id) is not None:
            raise VolumeBusy(f"waits for the snapshots of stack {row.stack}")

    def _find_awaited_deploy(self, task_id: str) -> StackDeploy | None:
        state = self._provider.state()
        task = state.tasks.get(task_id)
        return None if task is None else find_deploy_delaying_task_start(state, task)

    async def _propose(self, row: StackDeploy, command: RequestDeployPoint | CloseDeployPoint) -> None:
        try:
            await self._provider.commit_volume_command(row.stack, command)
        except VolumeBusy as error:
            raise VolumeBusy(f"waits for the cluster to record the snapshots of stack {row.stack}") from error

    async def _wait_for_hook_snapshots(self, task_id: str) -> None:
        deadline_s = trio.current_time() + _HOOK_WAIT_S
        while True:
            state = self._provider.state()
            task = state.tasks.get(task_id)
            if task is None or not (awaited := list_awaited_snapshots(state, task)):
                return
            if problem := next((due.problem for _, due in awaited if due.problem), ""):
                raise EngineError(problem)
            if trio.current_time() >= deadline_s:
                volume = state.volumes[awaited[0][0]]
                raise VolumeBusy(
                    f"waits for the snapshot of volume {strip_namespace(volume.name)} on node {volume.node_id}"
                )
            with trio.move_on_at(deadline_s):
                await self._changed.wait()

    def _find_due_local_snapshot(self, task_id: str, name: str) -> UpdateSnapshot | None:
        state = self._provider.state()
        task, due = state.tasks.get(task_id), None
        if task is not None:
            due = find_due_snapshot(state, name, task)
        # Each replica of a global app has its own data under this name on its node.
        return due if due is not None and state.volumes[name].node_id == self._provider.node_id else None

    async def _take_snapshot(self, name: str, due: UpdateSnapshot) -> None:
        provider = self._provider
        found = await provider.ensure_engine_volume(name)
        if not is_pooled(found.name) or not get_snapshot_limit(provider.state()):
            await provider.commit_volume_command(name, RecordUpdateSnapshot(name, due.name, provider.node_id))
            return
        try:
            await provider.commit_volume_command(name, await self._create_snapshot_copy(name, due, found))
        except (EngineError, OSError) as error:
            # Waiting for space in a full pool would keep the app down, whereas a failure rolls back to its old version.
            if isinstance(error, EngineError) and error.temporary and not isinstance(error, PoolFailed):
                raise
            raise EngineError(
                f"the snapshot of volume {strip_namespace(name)} before the update has failed: {error};"
                " an admin can turn such"
                " snapshots off with `hivemind admin config set volumes.update_snapshots 0`"
            ) from error
        log.info("update_snapshot_taken", volume=name, snapshot=due.name, app=due.app)

    async def _create_snapshot_copy(self, name: str, due: UpdateSnapshot, found: VolumeState) -> RecordUpdateSnapshot:
        provider, subvolume = self._provider, Path(found.path)
        # The name is deterministic, so a retry finds the snapshot, even after a daemon crash.
        engine_name = make_unique_engine_name(provider.cluster_id, provider.node_id, due.name, found.name, pooled=True)
        self._cleaner.mark_copy_filling(engine_name)
        try:
            created = await provider.create_from(due.name, engine_name, subvolume, like=name)
            if await trio.to_thread.run_sync(btrfs.has_nested_subvolumes, subvolume):
                await trio.to_thread.run_sync(replace_contents, Path(created.path), partial(copy_contents, subvolume))
        finally:
            self._cleaner.filled(engine_name)
        return RecordUpdateSnapshot(name, due.name, provider.node_id, engine_name)

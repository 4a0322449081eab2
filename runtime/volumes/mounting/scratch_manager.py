"""Creates the engine volumes for scratch directories, and removes them after their replica has ended."""

from collections.abc import Callable

import structlog
import trio

from consensus.model.mounts import HasMounts
from runtime import labels
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError, InvalidSpec, VolumeInUse, VolumeNotFound
from runtime.engine.volume_permissions import DirectoryPermissions
from runtime.volumes.mounting.scratch import list_scratch_volumes

log = structlog.get_logger()


class ScratchController:
    """Creates this node's scratch volumes, and removes those of ended tasks.

    `is_here(task_id)` returns whether the task is assigned to this node or has containers here. `is_adopted(name)`
    returns whether the engine volume was adopted as an anonymous volume, whose data must be kept.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        cluster_id: str,
        node_id: str,
        is_here: Callable[[str], bool],
        is_adopted: Callable[[str], bool],
    ) -> None:
        self._is_adopted = is_adopted
        self._engine = engine
        self._own = {**labels.make_node_ownership_labels(cluster_id, node_id), labels.SCRATCH: "yes"}
        self._is_here = is_here
        # The tasks known to have scratch volumes. Other tasks need no cleanup when they end.
        self._tasks: set[str] = set()
        self._ended = trio.Event()

    async def create_missing_volumes(
        self, container: HasMounts, task_id: str, *, image: str, fs_group: int | None = None, name: str = ""
    ) -> None:
        """Create any missing scratch volumes for a container.

        `image` is an image that the engine already has. `name` identifies a sidecar or init container, and is empty for
        the main container.
        """
        if not (container.scratch or container.anonymous_volumes):
            return
        has_memory = self._engine.name != "process"
        for i, mount in enumerate(container.scratch):
            if mount.size is not None and not has_memory:
                raise InvalidSpec(f"scratch[{i}].size: the process engine cannot limit the size of a directory")
        self._tasks.add(task_id)
        for wanted in list_scratch_volumes(container, task_id, name):
            own = {**self._own, labels.TASK: task_id}
            options = wanted.options if has_memory else {}
            volume = await self._engine.create_volume(wanted.name, labels=own, options=options)
            if not options and wanted.mode is not None:
                await self._engine.set_access(volume, DirectoryPermissions(mode=wanted.mode, gid=fs_group), image=image)

    def schedule_task_cleanup(self, task_id: str) -> None:
        """Schedule the removal of a task's volumes, after the task and its containers have left this node."""
        if task_id in self._tasks:
            self._ended.set()

    async def run(self, *, pause_s: float) -> None:
        """Remove the volumes of ended tasks until cancelled, including tasks that ended while the daemon was down.

        Call this only after the local cluster state has caught up, since a stale state may lack tasks that are on this
        node. Failed removals are retried after `pause_s`.
        """
        while True:
            self._ended = trio.Event()
            with trio.move_on_after(pause_s if not await self._remove_ended_tasks_volumes() else float("inf")):
                await self._ended.wait()

    async def remove_all(self) -> None:
        """Remove all scratch volumes. Call this after the node's containers are permanently gone."""
        self._is_here = lambda task_id: False
        await self._remove_ended_tasks_volumes()

    async def _remove_ended_tasks_volumes(self) -> bool:
        """Remove the volumes of all tasks that have left this node. Return False if some could not be removed yet."""
        complete = True
        try:
            for volume in await self._engine.list_volumes(self._own):
                task_id = volume.labels.get(labels.TASK, "")
                if self._is_here(task_id):
                    self._tasks.add(task_id)
                    continue
                if self._is_adopted(volume.name):
                    continue
                try:
                    await self._engine.remove_volume(volume.name)
                except VolumeInUse:
                    complete = False
                except VolumeNotFound:
                    continue
        except EngineError as error:
            log.info("scratch_not_removed", reason=str(error))
            return False
        self._tasks = {task_id for task_id in self._tasks if self._is_here(task_id)}
        return complete

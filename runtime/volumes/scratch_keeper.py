"""Creates the engine's volumes for scratch directories, and removes them after the end of their replica."""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from consensus.model.mounts import Mounting
from runtime import labels
from runtime.engine.access import Access
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError, InvalidSpec, VolumeInUse, VolumeNotFound
from runtime.volumes.scratch import scratch_volumes

log = structlog.get_logger()


class ScratchKeeper:
    """`is_here(task_id)`: whether the task is on this node, or has containers here.

    `is_adopted(name)`: whether the engine's volume has turned out to be an anonymous volume, whose data must stay.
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
        self._own = {**labels.own_labels(cluster_id, node_id), labels.SCRATCH: "yes"}
        self._is_here = is_here
        # The tasks with volumes, as far as known: others need no cleaning when they end.
        self._tasks: set[str] = set()
        self._ended = trio.Event()

    async def provide(
        self, container: Mounting, task_id: str, *, image: str, fs_group: int | None = None, name: str = ""
    ) -> None:
        """Create the volumes that do not exist yet. The arguments are those of `ContainerFiles.provide`."""
        if not (container.scratch or container.anonymous_volumes):
            return
        has_memory = self._engine.name != "process"
        for i, mount in enumerate(container.scratch):
            if mount.size is not None and not has_memory:
                raise InvalidSpec(f"scratch[{i}].size: the process engine cannot limit the size of a directory")
        self._tasks.add(task_id)
        for wanted in scratch_volumes(container, task_id, name):
            own = {**self._own, labels.TASK: task_id}
            options = wanted.options if has_memory else {}
            volume = await self._engine.create_volume(wanted.name, labels=own, options=options)
            if not options and wanted.mode is not None:
                await self._engine.set_access(volume, Access(mode=wanted.mode, gid=fs_group), image=image)

    def ended(self, task_id: str) -> None:
        """Remove the task's volumes soon: it has left this node, and so have its containers."""
        if task_id in self._tasks:
            self._ended.set()

    async def run(self, *, pause_s: float) -> None:
        """Remove the volumes of ended tasks until cancelled, first those that ended while the daemon was away.

        Call it once the replica of the cluster's state has caught up: an old one may lack tasks that are here. After a
        failure, the volumes are tried again after `pause_s`.
        """
        while True:
            self._ended = trio.Event()
            with trio.move_on_after(pause_s if not await self._clean() else float("inf")):
                await self._ended.wait()

    async def remove_all(self) -> None:
        """Remove all volumes, once this node's containers are gone for good."""
        self._is_here = lambda task_id: False
        await self._clean()

    async def _clean(self) -> bool:
        """Remove the volumes of all tasks that are not here. False if some could not be removed yet."""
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

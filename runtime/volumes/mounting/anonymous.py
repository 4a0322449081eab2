"""Allocates cluster-managed anonymous volumes for this node's containers.

A container is created only after the cluster has recorded its anonymous volumes, so the leader always knows where data
is. See consensus/model/anonymous_volume.py.

Containers created by earlier versions keep their data in volumes that only the engine knows. These volumes are adopted:
the cluster immediately records a new volume for each, and the data is copied into it once the container is gone.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress

import structlog
import trio

from consensus.commands import AdoptAnonymousVolumes, AnyCommand, ClaimAnonymousVolumes, EndVolumeAdoption
from consensus.log.feature_levels import ANONYMOUS_VOLUMES
from consensus.model.anonymous_volume import (
    AnonymousMount,
    VolumeAdoption,
    list_anonymous_paths,
    map_containers_by_name,
    persists_image_volume_paths,
)
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.model.task_wait_reasons import AwaitsWriter, format_wait_reason
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.anonymous_volumes import find_slot_volumes, list_anonymous_mounts
from runtime import labels
from runtime.engine.base import ContainerState, Engine, VolumeState
from runtime.engine.errors import EngineError, VolumeNotFound
from runtime.volumes.copying.engine_volume_copy import copy_volume
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.scratch import list_scratch_mounts
from runtime.volumes.results import VolumeBusy, VolumeError

log = structlog.get_logger()

_RETRY_S = 10.0
"""Retry delay after a failed adoption or copy."""
_POLL_S = 1.0
"""Poll interval at which a waiting container checks for local changes that the cluster state does not reflect."""

WaitReasonCallback = Callable[[str, AwaitsWriter | None], None]
"""Callback that receives why a container's creation is delayed, and the task that must end first, if any."""


class AnonymousVolumes:
    """Allocates anonymous volumes for this node's containers, and adopts volumes that only the engine knows.

    `containers` returns the last known states of this node's containers. Methods that contact the cluster raise
    VolumeBusy if it does not respond or refuses; the caller retries later.
    """

    def __init__(
        self,
        engine: Engine,
        volumes: VolumeProvider,
        fsm: StateMachine,
        proposer: Proposer,
        *,
        cluster_id: str,
        node_id: str,
        containers: Callable[[], Iterable[ContainerState]],
    ) -> None:
        self._engine = engine
        self._volumes = volumes
        self._fsm = fsm
        self._proposer = proposer
        self._node_id = node_id
        self._own = labels.make_node_ownership_labels(cluster_id, node_id)
        self._containers = containers
        self._has_adopted = False
        self._due = trio.Event()
        # Why the data of an adopted volume could not be copied, by volume.
        self._problems: dict[str, str] = {}

    # -- new containers

    def list_claimed_mounts(self, task_id: str) -> list[AnonymousMount]:
        """Return the anonymous volumes allocated so far to the replica's containers."""
        task = self._find_local_replica(task_id)
        return [] if task is None else list_anonymous_mounts(self._fsm.state, task)

    async def allocate_for_container(self, container_id: str, image_paths: Sequence[str]) -> None:
        """Allocate a container's anonymous volumes, which `claimed` then returns.

        `image_paths` are the image's `VOLUME` paths. No request is made if neither the container nor its replica slot
        has anonymous volumes.
        """
        state, task, name = (
            self._fsm.state,
            self._find_local_replica(container_id),
            labels.side_container_name(container_id),
        )
        if task is None or state.feature_level < ANONYMOUS_VOLUMES:
            return
        paths = list_anonymous_paths(state.specs[task.app, task.revision], name, image_paths)
        slot = find_slot_volumes(state, task)
        if paths:
            if self._list_claimed_paths(container_id).issuperset(paths):
                return
            if not self._has_adopted:
                # The predecessor may be on this node, with data that the cluster does not know about yet.
                await self._adopt_all()
        elif slot is None or all(mount.container != name for mount in slot.used):
            return
        await self._commit_command(ClaimAnonymousVolumes(self._node_id, task.id, name, paths))
        if not self._list_claimed_paths(container_id).issuperset(paths):
            raise VolumeBusy("its anonymous volumes are on another node, where its replacement starts")

    async def wait_for_pending_transfers(
        self, task_id: str, volumes: Collection[str], waiting: WaitReasonCallback
    ) -> None:
        """Wait until the data of any adopted volumes among `volumes` has been copied into them.

        Raises VolumeBusy if the task should no longer run, or if the data cannot be copied.
        """
        while True:
            index, state = self._fsm.watch.index, self._fsm.state
            adoption = next(filter(None, map(state.volume_adoptions.get, volumes)), None)
            if adoption is None or adoption.node_id != self._node_id:
                return
            task = state.tasks.get(task_id)
            if task is None or not task.wanted:
                raise VolumeBusy(f"container {task_id} is no longer wanted")
            if adoption.volume in self._problems:
                raise VolumeBusy(self._problems[adoption.volume])
            holder = self._find_container_using_source(adoption)
            if holder is None:
                waiting(f"copying the data of its predecessor into volume {strip_namespace(adoption.volume)}", None)
            else:
                wait = AwaitsWriter(labels.get_parent_task_id(holder.labels.get(labels.TASK, "")))
                waiting(format_wait_reason(wait), wait)
            with trio.move_on_after(_POLL_S):
                await self._fsm.watch.wait_past_index(index)

    # -- containers with volumes that only the engine knows

    async def copy_before_removal(self, container: ContainerState) -> bool:
        """Adopt the data of a container that is about to be removed.

        Returns whether the engine may delete the container's unnamed volumes along with it. That is allowed if they
        hold no data, or if their data is meant to last only as long as the container, as for jobs and with
        `image_volumes: discard`.
        """
        await self._adopt_container_volumes(container)
        if not container.image_volumes:
            return True
        state = self._fsm.state
        task = state.tasks.get(labels.get_parent_task_id(container.labels.get(labels.TASK, "")))
        sources = set(container.image_volumes.values())
        if any(adoption.source in sources for adoption in state.volume_adoptions.values()):
            return False
        if task is not None and (task.run or not persists_image_volume_paths(state.specs[task.app, task.revision])):
            return True
        log.warning("engine_volumes_left", container=container.name, volumes=dict(container.image_volumes))
        return False

    def on_start(self, container: ContainerState) -> None:
        """Schedule adoption for a started container that has volumes known only to the engine.

        Such a container may have been created just before the cluster's feature level was raised.
        """
        task = self._find_local_replica(container.labels.get(labels.TASK, "")) if container.image_volumes else None
        if task is not None and persists_image_volume_paths(self._fsm.state.specs[task.app, task.revision]):
            self._due.set()

    def on_container_removal(self) -> None:
        """Schedule pending data copies after a container has been removed."""
        if self._fsm.state.volume_adoptions:
            self._due.set()

    def awaits_adopted_data(self, volume: str) -> bool:
        """Return whether adopted data still has to be copied into `volume`."""
        return volume in self._fsm.state.volume_adoptions

    def is_pending_copy_source(self, source: str) -> bool:
        """Return whether the engine volume `source` holds adopted data that still has to be copied."""
        return any(adoption.source == source for adoption in self._fsm.state.volume_adoptions.values())

    async def run(self, *, pause_s: float) -> None:
        """Adopt volumes and copy their data until cancelled, at least every `pause_s`.

        Call this after the local cluster state has caught up and the engine's containers have been listed.
        """
        index = self._fsm.watch.index
        while self._fsm.state.feature_level < ANONYMOUS_VOLUMES:
            index = await self._fsm.watch.wait_past_index(index)
        while True:
            self._due, complete = trio.Event(), True
            try:
                await self._adopt_all()
            except VolumeBusy as error:
                log.info("volumes_not_adopted", reason=str(error))
                complete = False
            for _, adoption in sorted(self._fsm.state.volume_adoptions.items()):
                if adoption.node_id == self._node_id and self._find_container_using_source(adoption) is None:
                    complete = await self._try_copy_adopted_data(adoption) and complete
            with trio.move_on_after(pause_s if complete else min(pause_s, _RETRY_S)):
                await self._due.wait()

    async def _adopt_all(self) -> None:
        for container in list(self._containers()):
            await self._adopt_container_volumes(container)
        self._has_adopted = True

    async def _adopt_container_volumes(self, container: ContainerState) -> None:
        if not container.writes:
            return
        container_id = container.labels.get(labels.TASK, "")
        state, task, name = (
            self._fsm.state,
            self._find_local_replica(container_id),
            labels.side_container_name(container_id),
        )
        if task is None or state.feature_level < ANONYMOUS_VOLUMES:
            return
        spec = state.specs[task.app, task.revision]
        settings = map_containers_by_name(spec).get(name)
        if settings is None:
            return
        # Earlier versions implemented the anonymous volumes of compose files as scratch directories.
        scratch = (mount for mount in list_scratch_mounts(settings, task.id, name) if mount.source in container.writes)
        found = {**container.image_volumes, **{normalize_path(mount.target): mount.source for mount in scratch}}
        paths = set(list_anonymous_paths(spec, name, container.image_volumes)) if found else set()
        claimed = state.task_volumes.get(task.id)
        paths -= {mount.path for mount in (() if claimed is None else claimed.mounts) if mount.container == name}
        sources = {path: source for path, source in found.items() if path in paths}
        if sources:
            await self._commit_command(AdoptAnonymousVolumes(self._node_id, task.id, name, sources))

    async def _try_copy_adopted_data(self, adoption: VolumeAdoption) -> bool:
        try:
            await self._copy_adopted_data(adoption)
        except (EngineError, OSError, VolumeError) as error:
            log.warning("volume_not_copied", volume=adoption.volume, source=adoption.source, reason=str(error))
            problem = (
                f"volume {strip_namespace(adoption.volume)} lacks the data of the engine's volume {adoption.source}"
            )
            self._problems[adoption.volume] = f"{problem}: {error}"
            return False
        self._problems.pop(adoption.volume, None)
        return True

    async def _copy_adopted_data(self, adoption: VolumeAdoption) -> None:
        """Copy an adopted volume's data, record the completion, and only then remove the source volume."""
        name = adoption.volume
        # The engine may not have responded since the daemon started, so the cached container list is not enough.
        listed = await self._engine.list(self._own, seen=self._containers())
        if any(adoption.source in container.writes for container in listed if labels.TASK in container.labels):
            raise VolumeBusy("a container still uses it")
        # If the volume does not exist, a user has deleted it, and with it the data.
        if name in self._fsm.state.volumes:
            source = (
                await self._require_source_volume(adoption) if self._is_unchanged_since_adoption(adoption) else None
            )
            with self._volumes.uses.guard_container_start([name]):
                if source is None or not self._is_unchanged_since_adoption(adoption):
                    log.warning(
                        "engine_volumes_left", volume=name, source=adoption.source, reason="its data was replaced"
                    )
                    await self._commit_command(EndVolumeAdoption(self._node_id, name))
                    return
                target = await self._volumes.ensure_engine_volume(name)
                await copy_volume(self._engine, source, target, self._own)
            # `docker volume prune` may have removed the source during the copy.
            await self._require_source_volume(adoption)
        await self._commit_command(EndVolumeAdoption(self._node_id, name))
        with suppress(VolumeNotFound):
            await self._engine.remove_volume(adoption.source)
        log.info("volume_adopted", volume=name, source=adoption.source)

    def _is_unchanged_since_adoption(self, adoption: VolumeAdoption) -> bool:
        """Return whether the volume has not been restored, reset or moved since its adoption."""
        copy = find_live_copy(self._fsm.state, adoption.volume, self._node_id)
        return copy is not None and copy.line == adoption.line

    async def _require_source_volume(self, adoption: VolumeAdoption) -> VolumeState:
        for volume in await self._engine.list_volumes({}):
            if volume.name == adoption.source:
                return volume
        argument = adoption.volume  # It includes the namespace, as in shop/data, unless the name alone is unique.
        raise VolumeNotFound(f"it was removed; to start empty, `hivemind volume rm --force {argument}`")

    def _find_container_using_source(self, adoption: VolumeAdoption) -> ContainerState | None:
        """Return the container that mounts the source volume, even if stopped, since it may be started again."""
        return next((container for container in self._containers() if adoption.source in container.writes), None)

    # -- the cluster

    def _find_local_replica(self, container_id: str) -> Task | None:
        """Return the container's task if it is an app replica on this node, otherwise None."""
        task = self._fsm.state.tasks.get(labels.get_parent_task_id(container_id))
        return task if task is not None and task.node_id == self._node_id and not task.run else None

    def _list_claimed_paths(self, container_id: str) -> set[str]:
        name = labels.side_container_name(container_id)
        return {mount.path for mount in self.list_claimed_mounts(container_id) if mount.container == name}

    async def _commit_command(self, command: AnyCommand) -> None:
        """Commit an anonymous volume command to the cluster. Raises VolumeBusy if that fails."""
        attempt = await try_propose(self._proposer, command)
        if not attempt.is_answered:
            raise VolumeBusy(f"the cluster has not recorded its anonymous volumes: {attempt.problem}")
        if attempt.is_refused:
            raise VolumeBusy(attempt.problem)

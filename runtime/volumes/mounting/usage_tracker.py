"""Prevents a volume's data from being replaced while a container uses it.

A running container keeps the directory that the volume had when it started, so it would not see the new data. Starting
a container and replacing a volume's data are therefore mutually exclusive: whichever comes second is refused.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager

from consensus.replica.state_machine import StateMachine
from runtime import labels
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import EngineError
from runtime.volumes.results import VolumeBusy, VolumeUnreachable

ALIVE = ("running", "paused", "restarting")


def list_task_volumes(fsm: StateMachine, task_id: str) -> list[str]:
    """Return the names of the volumes that a task's replica mounts, or none if the task is unknown."""
    task = fsm.state.tasks.get(labels.get_parent_task_id(task_id))
    return [] if task is None else [mount.name for mount in fsm.state.resolve_task_spec(task).all_volume_mounts]


class VolumeUsageTracker:
    """Tracks and coordinates the use of volumes by the containers that have the labels `own`.

    Args:
        mounts: returns the names of the volumes that a task mounts.
        find_copy: returns the engine name of a volume's data on this node; "" if it has none.
    """

    def __init__(
        self,
        engine: Engine,
        own: Mapping[str, str],
        mounts: Callable[[str], Collection[str]],
        find_copy: Callable[[str], str],
    ) -> None:
        self._find_copy = find_copy
        self._engine = engine
        self._own = own
        self._mounts = mounts
        self._replaced: set[str] = set()
        self._syncing: set[str] = set()
        self._starting: Counter[str] = Counter()
        self._sent: dict[str, str] = {}
        self._superseded: dict[str, str] = {}

    @contextmanager
    def guard_container_start(self, names: Collection[str]) -> Iterator[None]:
        """Guard the creation or start of a container that mounts these volumes.

        Raises VolumeBusy if the data of any of them is being replaced.
        """
        for name in names:
            if name in self._replaced:
                raise VolumeBusy(f"waits for volume {name!r}, which is being restored")
        for name in names:
            self.record_write(name)
        self._starting.update(names)
        try:
            yield
        finally:
            self._starting -= Counter(names)

    @contextmanager
    def replacing(self, name: str) -> Iterator[None]:
        """Guard the replacement of a volume's data. No container that mounts the volume can start in the block.

        Inside the block, call `require_unused` before replacing the data.
        """
        self._replaced.add(name)
        try:
            yield
        finally:
            self._replaced.discard(name)

    def has_starting_container(self, name: str) -> bool:
        """Return whether a container that mounts the volume is being created or started."""
        return bool(self._starting[name])

    def is_mounted(self, name: str, container: ContainerState) -> bool:
        """Return whether `container`, which runs on this node, mounts the volume."""
        # Check the container too: the cluster forgets the tasks of a lost node while their containers still run.
        task_id = labels.get_parent_task_id(container.labels.get(labels.TASK, ""))
        return name in self._mounts(task_id) or self._find_copy(name) in container.writes | container.reads

    def is_replacing(self, name: str) -> bool:
        """Return whether the volume's data is being replaced."""
        return name in self._replaced

    @contextmanager
    def syncing(self, name: str) -> Iterator[None]:
        """Guard the sync of a client's folder to a volume. Raises VolumeBusy if another sync is in progress."""
        if name in self._syncing:
            raise VolumeBusy(f"another deploy is copying files to volume {name!r}")
        self._syncing.add(name)
        try:
            yield
        finally:
            self._syncing.discard(name)

    def is_being_replaced_or_synced(self, name: str) -> bool:
        """Return whether the volume's data is being replaced or synced, in which case a move must wait."""
        return name in self._replaced or name in self._syncing

    def record_copy_sent(self, name: str, engine_name: str) -> None:
        """Record that a move has read the whole copy `engine_name` of a volume. Call this within `replacing`."""
        self._sent[name] = engine_name

    def record_sent_copy_superseded(self, name: str) -> None:
        """Record that containers now mount a different copy from the one that was sent. Call within `replacing`."""
        if name in self._sent:
            self._superseded[name] = self._sent.pop(name)

    def record_write(self, name: str) -> None:
        """Record that the volume's data on this node may change from now on."""
        self._sent.pop(name, None)

    def is_unchanged_since_sent(self, name: str, engine_name: str) -> bool:
        """Return whether the copy is known to be unchanged since a move read it. False after a daemon restart."""
        return engine_name in (self._sent.get(name), self._superseded.get(name))

    async def require_unused(self, name: str) -> None:
        """Check that no container uses the volume. Must be called within `replacing`.

        Raises:
            VolumeBusy: a container uses the volume, or is being started with it.
            VolumeUnreachable: the engine does not respond.
        """
        try:
            containers = await self._engine.list(self._own)
        except EngineError as error:
            raise VolumeUnreachable(f"the container engine does not respond: {error}") from error
        mounting = (each for each in containers if each.status in ALIVE and self.is_mounted(name, each))
        users = dict.fromkeys(labels.get_parent_task_id(each.labels.get(labels.TASK, "")) for each in mounting)
        if users:
            raise VolumeBusy(f"volume {name!r} is used by {', '.join([*users][:5])}: scale its apps to 0 first")
        if self.has_starting_container(name):
            raise VolumeBusy(f"a container that uses volume {name!r} is being started")

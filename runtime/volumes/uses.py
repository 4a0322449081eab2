"""Keeps a volume's data from being replaced while a container uses it.

A running container keeps the directory that the volume had at its start, so it would not see the new data. Therefore
starting a container and replacing a volume's data exclude each other: whichever comes second is refused.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager

from runtime import labels
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import EngineError
from runtime.volumes.results import VolumeBusy, VolumeUnreachable

ALIVE = ("running", "paused", "restarting")


class VolumeUses:
    """The uses of volumes by the containers with the labels `own`.

    Args:
        mounts: returns the names of the volumes that a task mounts.
        find_copy: returns the engine's name of a volume's data on this node; "" if it has none.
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
    def starting(self, names: Collection[str]) -> Iterator[None]:
        """Enter this context to create or start a container that mounts these volumes. Raises VolumeBusy."""
        for name in names:
            if name in self._replaced:
                raise VolumeBusy(f"waits for volume {name!r}, which is being restored")
        for name in names:
            self.note_write(name)
        self._starting.update(names)
        try:
            yield
        finally:
            self._starting -= Counter(names)

    @contextmanager
    def replacing(self, name: str) -> Iterator[None]:
        """Enter this context to replace a volume's data. No container that mounts the volume starts meanwhile.

        Inside, call `refuse_users` before the data is replaced.
        """
        self._replaced.add(name)
        try:
            yield
        finally:
            self._replaced.discard(name)

    def is_starting(self, name: str) -> bool:
        """Whether something is within `starting` for the volume."""
        return bool(self._starting[name])

    def is_mounted(self, name: str, container: ContainerState) -> bool:
        """Whether one of this node's containers mounts the volume."""
        # The cluster forgets the tasks of a node that counts as lost, while their containers still run.
        task_id = labels.replica_of(container.labels.get(labels.TASK, ""))
        return name in self._mounts(task_id) or self._find_copy(name) in container.writes | container.reads

    def is_replacing(self, name: str) -> bool:
        """Whether something is within `replacing` for the volume."""
        return name in self._replaced

    @contextmanager
    def syncing(self, name: str) -> Iterator[None]:
        """Enter this context to copy the edits of a client's folder to a volume. Raises VolumeBusy."""
        if name in self._syncing:
            raise VolumeBusy(f"another deploy is copying files to volume {name!r}")
        self._syncing.add(name)
        try:
            yield
        finally:
            self._syncing.discard(name)

    def is_changing(self, name: str) -> bool:
        """Whether something is within `replacing` or `syncing` for the volume, so that a move must wait."""
        return name in self._replaced or name in self._syncing

    def note_sent(self, name: str, engine_name: str) -> None:
        """Note that a move has read the whole copy `engine_name` of a volume. Must be called within `replacing`."""
        self._sent[name] = engine_name

    def note_superseded(self, name: str) -> None:
        """Note that this node's containers now get another copy than the sent one. Call it within `replacing`."""
        if name in self._sent:
            self._superseded[name] = self._sent.pop(name)

    def note_write(self, name: str) -> None:
        """Note that the volume's data on this node may change from now on."""
        self._sent.pop(name, None)

    def is_unchanged_since_sent(self, name: str, engine_name: str) -> bool:
        """Whether the copy is still what a move has read. After a restart of the daemon, that is not known."""
        return engine_name in (self._sent.get(name), self._superseded.get(name))

    async def refuse_users(self, name: str) -> None:
        """Check that no container uses the volume. Must be called within `replacing`.

        Raises:
            VolumeBusy: a container uses the volume, or is being started with it.
            VolumeUnreachable: the engine does not answer.
        """
        try:
            containers = await self._engine.list(self._own)
        except EngineError as error:
            raise VolumeUnreachable(f"the container engine does not respond: {error}") from error
        mounting = (each for each in containers if each.status in ALIVE and self.is_mounted(name, each))
        users = dict.fromkeys(labels.replica_of(each.labels.get(labels.TASK, "")) for each in mounting)
        if users:
            raise VolumeBusy(f"volume {name!r} is used by {', '.join([*users][:5])}: scale its apps to 0 first")
        if self.is_starting(name):
            raise VolumeBusy(f"a container that uses volume {name!r} is being started")

"""Caches volumes of type `folder` on this node, as one engine volume per version that containers mount.

The files are stored on two nodes in the cluster's registry, so a local copy can be removed once no container uses it.
"""

import math
import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import structlog
import trio

from consensus import atomic_files
from consensus.model.volume import Volume
from consensus.model.volume_copies import make_unique_engine_name
from runtime import labels
from runtime.engine.base import Engine, VolumeState
from runtime.engine.errors import EngineError, InvalidSpec, VolumeInUse, VolumeNotFound
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.folders.store import FolderStore
from runtime.volumes.results import VolumeBusy, VolumeError

log = structlog.get_logger()

GRACE_PERIOD_S = 300.0
"""How long a copy is kept after it was prepared for a container. If the copy were gone when the container is created,
the engine would create an empty volume.
"""


class FolderCopies:
    def __init__(self, engine: Engine, store: FolderStore, *, cluster_id: str, node_id: str) -> None:
        self._engine = engine
        self._store = store
        self._ids = cluster_id, node_id
        self._labels = {**labels.make_node_ownership_labels(cluster_id, node_id), labels.FOLDER: "yes"}
        self._locks: dict[str, trio.Lock] = defaultdict(trio.Lock)
        self._asked_at_s: dict[str, float] = {}
        self._asked = trio.Event()

    async def ensure_local_copy(self, volume: Volume) -> VolumeState:
        """Return the engine volume with the newest files, unpacking them if necessary.

        Raises VolumeBusy until the files are available, and EngineError.
        """
        if (version := self._store.find_version(volume)) is None:
            raise VolumeBusy(f"waits for the files of volume {volume.name!r}, which `hivemind stack deploy` sends")
        name = make_unique_engine_name(*self._ids, volume.name, version.digest)
        async with self._locks[name]:
            self._asked.set()
            found = await self._engine.create_volume(name, labels=self._labels, options={})
            directory = Path(found.path)
            if not os.access(directory, os.R_OK | os.W_OK | os.X_OK):
                raise InvalidSpec(
                    f"volume {volume.name}: to unpack its files, the daemon must run as root on the engine's machine"
                )
            whole = directory.parent / ".hivemind-whole"
            try:
                if not whole.exists():
                    await self._store.unpack(volume, version, directory)
                    with translate_disk_errors(volume.name):
                        await trio.to_thread.run_sync(atomic_files.write, whole, b"")
            except VolumeError as error:
                raise VolumeBusy(f"waits for its files: {error}") from error
            self._asked_at_s[name] = trio.current_time()
        return found

    async def run(self) -> None:
        """Remove unused copies until cancelled."""
        while True:
            self._asked = trio.Event()
            if not await self.remove_unused():
                await self._asked.wait()
            await trio.sleep(GRACE_PERIOD_S)

    async def remove_unused(self, spared_s: float = GRACE_PERIOD_S) -> bool:
        """Remove the copies that no container uses, and return whether any copies may remain."""
        try:
            found = await self._engine.list_volumes(self._labels)
            for name in (volume.name for volume in found):
                async with self._locks[name]:
                    if trio.current_time() - self._asked_at_s.get(name, -math.inf) >= spared_s:
                        with suppress(VolumeInUse, VolumeNotFound):
                            await self._engine.remove_volume(name)
        except EngineError as error:
            log.info("folder_copies_not_removed", reason=str(error))
            return True
        return bool(found)

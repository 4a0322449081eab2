"""Prepares a container's mounted directories, before it is created and before each start."""

from __future__ import annotations

from pathlib import Path

import trio

from consensus.model.host_access import TRUST_LABEL, trusts
from consensus.model.mounts import HasMounts, VolumeMount
from consensus.model.volume import Volume
from consensus.queries.security.process_engine_confinement import is_kept_off_process_engine
from runtime.engine.base import Engine
from runtime.engine.errors import InvalidSpec, PathNotFound
from runtime.engine.sub_directories import make_sub_directory
from runtime.engine.volume_permissions import DirectoryPermissions
from runtime.volumes.mounting.engine_mounts import needs_engine_volume
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.scratch_manager import ScratchController


def require_safe_mounts(
    engine: Engine, volumes: VolumeProvider, container: HasMounts, owner: str, namespace: str
) -> None:
    """Raise InvalidSpec if a `sub_path` mount could escape its volume.

    The app or job `owner` is exempt if it is trusted with access to the host.
    """
    state = volumes.state()
    if not any(mount.sub_path for mount in container.volumes) or not is_kept_off_process_engine(state, owner):
        return
    node = state.nodes.get(volumes.node_id)
    if engine.sub_paths_can_escape and (node is None or not trusts(node, namespace)):
        raise InvalidSpec(
            "sub_path: this engine cannot keep the mount inside its volume. Mount the whole volume, upgrade the"
            f" node to Docker 26, or have an admin add {namespace} to the node's label {TRUST_LABEL}"
        )


class MountDirectoryPreparer:
    """Prepares the mounted directories for any container of a replica. All methods raise EngineError.

    In both methods, `image` is an image that the engine already has, and `fs_group` is the replica's `fs_group`.
    """

    def __init__(self, engine: Engine, volumes: VolumeProvider, scratch: ScratchController) -> None:
        self._engine = engine
        self._volumes = volumes
        self._scratch = scratch

    async def create_mounted_directories(
        self, container: HasMounts, task_id: str, *, image: str, fs_group: int | None = None, name: str = ""
    ) -> None:
        """Create the directories that the container mounts, before it is created.

        `name` identifies a sidecar or init container, and is empty for the main container.
        """
        await self._make_sub_directories(container, image)
        await self._scratch.create_missing_volumes(container, task_id, image=image, fs_group=fs_group, name=name)

    async def before_start(self, container: HasMounts, *, image: str, fs_group: int | None = None) -> None:
        """Grant `fs_group` write access to the volumes, and check their `sub_path` directories again.

        When the engine creates a container, it fills empty volumes with the image's files and sets their owner. The
        group can therefore only be set afterwards.
        """
        if fs_group is not None:
            for mount in container.volumes:
                volume = self._volumes.find(mount.name)
                if not mount.read_only and (volume is None or (volume.type == "local" and not volume.snapshot)):
                    found = await self._volumes.ensure_engine_volume(mount.name)
                    await self._engine.set_access(found, DirectoryPermissions(gid=fs_group), image=image)
        await self._make_sub_directories(container, image)

    async def _make_sub_directories(self, container: HasMounts, image: str) -> None:
        for i, mount in enumerate(container.volumes):
            if mount.sub_path is None:
                continue
            volume = self._volumes.find(mount.name)
            if needs_engine_volume(volume):
                found = await self._volumes.ensure_engine_volume(mount.name)
                await self._engine.make_directory(found, mount.sub_path, image=image)
            elif volume is not None:
                await _make_host_sub_directory(volume, mount, f"volumes[{i}].sub_path")


async def _make_host_sub_directory(volume: Volume, mount: VolumeMount, field: str) -> None:
    """Create the mount's `sub_path` directory in a volume of type hostpath."""
    if volume.path is None or mount.sub_path is None:
        raise InvalidSpec(f"{field}: volume {volume.name!r} is empty at each start, so it has no directories")
    try:
        await trio.to_thread.run_sync(make_sub_directory, Path(volume.path), mount.sub_path)
    except FileNotFoundError:
        raise PathNotFound(volume.path) from None
    except PermissionError as error:
        raise InvalidSpec(f"{field}: the daemon must be root to create and check it in {volume.path}") from error

"""Prepares a container's mounted directories, before it is created and before each start."""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import trio

from consensus.model.host_access import TRUST_LABEL, trusts
from consensus.model.mounts import HasMounts, VolumeMount, normalize_path
from consensus.model.volume import Volume
from consensus.queries.security.process_engine_confinement import is_kept_off_process_engine
from runtime.engine.base import Engine, Mount
from runtime.engine.errors import InvalidSpec, PathNotFound
from runtime.engine.sub_directories import make_sub_directory
from runtime.engine.volume_permissions import DirectoryPermissions
from runtime.volumes.mounting.engine_mounts import needs_engine_volume, to_engine_mount
from runtime.volumes.mounting.mount_points import list_inner_targets, make_mount_point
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

    async def before_start(
        self, container: HasMounts, *, image: str, fs_group: int | None = None, delivered: Sequence[Mount] = ()
    ) -> None:
        """Grant `fs_group` write access to the volumes, check their `sub_path` directories, and create mount points.

        `delivered` are the mounts of the container's secrets and configs.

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
        # The process engine's mounts are links, which need no mount points.
        if self._engine.name != "process":
            await self._make_mount_points(container, delivered)

    async def _make_mount_points(self, container: HasMounts, delivered: Sequence[Mount]) -> None:
        """Create the missing mount points in read-only volumes and config folders. Host paths are never changed."""
        sources: dict[str, VolumeMount | Path | None] = {
            **dict.fromkeys(map(normalize_path, container.anonymous_volumes)),
            **{normalize_path(mount.mount_path): None for mount in container.scratch},
            **{normalize_path(mount.mount_path): Path(mount.host_path) for mount in container.binds},
            **{normalize_path(mount.mount_path): mount for mount in container.volumes},
            **{mount.target: Path(mount.source) for mount in delivered},
        }
        for mount in delivered:
            for target, path in list_inner_targets(mount.target, sources).items():
                is_file = await self._is_file(sources[target])
                make = partial(make_mount_point, is_file=is_file, replaces_empty_directory=True)
                await trio.to_thread.run_sync(make, Path(mount.source), path)
        for outer in container.volumes:
            volume, inner = (
                self._volumes.find(outer.name),
                list_inner_targets(normalize_path(outer.mount_path), sources),
            )
            if not (inner and to_engine_mount(outer, volume, "").read_only and _is_managed(volume)):
                continue
            if (root := await self._find_directory(outer.name)) is not None:
                for target, path in inner.items():
                    make = partial(make_mount_point, is_file=await self._is_file(sources[target]))
                    await trio.to_thread.run_sync(make, root, f"{outer.sub_path or ''}/{path}")

    async def _find_directory(self, name: str) -> Path | None:
        """Return a volume's directory, or None if the daemon cannot access it."""
        volume = self._volumes.find(name)
        if volume is not None and not _is_managed(volume):
            return Path(volume.path) if volume.type == "hostpath" and volume.path else None
        path = (await self._volumes.ensure_engine_volume(name)).path
        return Path(path) if os.access(path, os.R_OK | os.X_OK) else None

    async def _is_file(self, source: VolumeMount | Path | None) -> bool:
        if isinstance(source, VolumeMount):
            root = await self._find_directory(source.name)
            source = root and root / (source.sub_path or "")
        return source is not None and await trio.to_thread.run_sync(_exists_as_non_directory, source)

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


def _is_managed(volume: Volume | None) -> bool:
    return volume is None or volume.type in ("local", "folder")


def _exists_as_non_directory(path: Path) -> bool:
    return os.path.exists(path) and not os.path.isdir(path)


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

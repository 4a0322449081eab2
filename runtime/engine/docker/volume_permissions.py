"""Set the permissions of a Docker volume's directory, and create directories in it.

A daemon that is root on the engine's machine does this directly. Otherwise the engine unpacks an archive into a
container that mounts the volume and is never started. The archive contains only directory entries, so the files in the
volume are not affected.
"""

import io
import os
import tarfile
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import anyio.to_thread

from runtime import labels
from runtime.engine.base import VolumeState
from runtime.engine.docker_api import Docker, DockerError
from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.errors import InvalidSpec
from runtime.engine.volume_permissions import DirectoryPermissions, apply_directory_permissions

_MOUNT_POINT = "hivemind-volume"


def is_reachable(volume: VolumeState) -> bool:
    """Return whether the daemon can change the volume's files directly, as root or as a rootless engine's user."""
    directory = Path(volume.path)
    if volume.on_demand or volume.name not in directory.parts:
        return False
    try:
        return os.geteuid() in (0, directory.stat().st_uid)
    except OSError:
        return False


async def set_access(docker: Docker, volume: VolumeState, access: DirectoryPermissions, image: str) -> None:
    """Set the permissions of a volume's directory, for `Engine.set_access`. Raises DockerError and OSError."""
    if is_reachable(volume) and (os.geteuid() == 0 or access.gid is access.owner is None):
        await anyio.to_thread.run_sync(apply_directory_permissions, Path(volume.path), access)
        return
    if docker.is_podman:
        # Podman unpacks no archive into several mounts at once. But it gives a new volume to the container's user.
        if access.gid is not None:
            raise InvalidSpec("fs_group: with Podman, the daemon must be root on the engine's machine")
        return
    async with _mount_in_temp_container(docker, volume, image) as container:
        entry = await _read_tar_header(container, _MOUNT_POINT)
        mode = access.compute_new_mode(entry.mode)
        gid = entry.gid if access.gid is None else access.gid
        uid = entry.uid or access.owner or 0
        if (entry.mode, entry.uid, entry.gid) != (mode, uid, gid):
            entry.mode, entry.uid, entry.gid = mode, uid, gid
            await container.put_archive("/", _build_tar([entry]))


async def make_directory_via_archive(docker: Docker, volume: VolumeState, path: str, image: str) -> None:
    """Create the directory `path` in the volume, with the owner and the permissions of the volume's own directory."""
    async with _mount_in_temp_container(docker, volume, image) as container:
        model, place = await _read_tar_header(container, _MOUNT_POINT), _MOUNT_POINT
        missing: list[tarfile.TarInfo] = []
        for part in filter(None, path.split("/")):
            place += f"/{part}"
            if missing or not await _path_exists_in_container(container, place):
                entry = tarfile.TarInfo(place)
                entry.type, entry.mode, entry.uid, entry.gid = tarfile.DIRTYPE, model.mode, model.uid, model.gid
                missing.append(entry)
        if missing:
            await container.put_archive("/", _build_tar(missing))


@asynccontextmanager
async def _mount_in_temp_container(docker: Docker, volume: VolumeState, image: str) -> AsyncIterator[DockerContainer]:
    """Yield a temporary container, never started, that mounts the volume at `_MOUNT_POINT`."""
    mount = {"Type": "volume", "Source": volume.name, "Target": f"/{_MOUNT_POINT}", "VolumeOptions": {"NoCopy": True}}
    config = {
        "Image": image,
        "Cmd": ["never-started"],
        # If the daemon exits before deleting the container, the agent finds it by these labels and sees that no such
        # task exists.
        "Labels": {**volume.labels, labels.TASK: f"{volume.name}.access"},
        "HostConfig": {"Mounts": [mount], "NetworkMode": "none"},
    }
    container = await docker.containers.create_or_replace(f"{volume.name}.access", config)
    try:
        yield container
    finally:
        with anyio.CancelScope(shield=True):
            await _delete(container)


async def _path_exists_in_container(container: DockerContainer, path: str) -> bool:
    try:
        await _read_tar_header(container, path)
    except DockerError as error:
        if error.status != 404:
            raise
        return False
    return True


async def _read_tar_header(container: DockerContainer, path: str) -> tarfile.TarInfo:
    """Return the tar header of a file or directory in the container. Only the start of the archive is read."""
    head = b""
    async with container.get_archive(f"/{path}") as pieces:
        while len(head) < tarfile.BLOCKSIZE and (piece := await pieces.get()) is not None:
            head += piece.data
    entry = tarfile.TarInfo.frombuf(head[: tarfile.BLOCKSIZE], "utf-8", "surrogateescape")
    entry.name = path
    return entry


def _build_tar(entries: Iterable[tarfile.TarInfo]) -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for entry in entries:
            tar.addfile(entry)
    return archive.getvalue()


async def _delete(container: DockerContainer) -> None:
    try:
        await container.delete(force=True)
    except DockerError as error:
        if error.status != 404:
            raise

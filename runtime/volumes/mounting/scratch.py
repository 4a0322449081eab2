"""Computes the engine volumes and mounts for a replica's scratch directories. Does no I/O.

An on-disk scratch directory is an engine volume, so that it outlives its container. A named in-memory directory is also
an engine volume, since several containers may share it; the engine keeps its files while any container that mounts it
is running. An unnamed in-memory directory is a tmpfs of its container.

The anonymous volumes of jobs and hooks last only for one attempt, so they are handled here too. A replica's anonymous
volumes have already been converted to named volumes at this point (see `anonymous`).
"""

from collections.abc import Iterator, Mapping

from msgspec import Struct

from consensus.model.mounts import HasMounts, ScratchMount
from consensus.model.sizes_and_durations import memory_bytes
from runtime import labels
from runtime.engine.base import Mount


class ScratchVolume(Struct, frozen=True):
    """An engine volume for a scratch directory, with the options for the engine's `local` driver.

    `mode` is None if the directory inherits its permissions from the image.
    """

    name: str
    mode: int | None
    options: Mapping[str, str]


def list_scratch_volumes(container: HasMounts, task_id: str, name: str = "") -> Iterator[ScratchVolume]:
    """Yield the scratch volumes to create before the container.

    `name` identifies a sidecar or init container, and is empty for the main container.
    """
    for i, mount in enumerate(container.scratch):
        if not _is_tmpfs(mount):
            engine_name, mode = _name_scratch_volume(mount, task_id, name, i), _choose_permission_bits(mount)
            yield ScratchVolume(engine_name, mode, _make_tmpfs_options(mount, mode) if mount.memory else {})
    for i in range(len(container.anonymous_volumes)):
        yield ScratchVolume(_name_anonymous_volume(task_id, name, i), None, {})


def list_scratch_mounts(container: HasMounts, task_id: str, name: str = "") -> Iterator[Mount]:
    """Yield the engine mounts for a container's scratch directories and anonymous volumes.

    `name` identifies a sidecar or init container, and is empty for the main container.
    """
    for i, mount in enumerate(container.scratch):
        if _is_tmpfs(mount):
            yield Mount(
                kind="tmpfs",
                source="",
                target=mount.mount_path,
                size_bytes=_parse_size_limit_bytes(mount),
                executable=mount.executable,
                mode=_choose_permission_bits(mount),
                uid=mount.uid or 0,
                gid=mount.gid or 0,
            )
        else:
            source = _name_scratch_volume(mount, task_id, name, i)
            yield Mount(kind="volume", source=source, target=mount.mount_path, is_scratch=True)
    for i, path in enumerate(container.anonymous_volumes):
        yield Mount(kind="volume", source=_name_anonymous_volume(task_id, name, i), target=path)


def _name_anonymous_volume(task_id: str, container: str, index: int) -> str:
    return labels.make_scratch_volume_name(task_id, f"{container}A{index}")


def _is_tmpfs(mount: ScratchMount) -> bool:
    return mount.memory and mount.name is None


def _name_scratch_volume(mount: ScratchMount, task_id: str, container: str, index: int) -> str:
    # User-given names have no capital letters, so this generated name never collides with one.
    return labels.make_scratch_volume_name(task_id, mount.name or f"{container}S{index}")


def _choose_permission_bits(mount: ScratchMount) -> int:
    """Return the directory's permission bits. By default, all users may write.

    A directory of a single container gets the sticky bit, like /tmp, which programs such as Ruby's `tmpdir` require.
    Containers that share a directory may replace each other's files, as in Kubernetes.
    """
    if mount.mode is not None:
        return int(mount.mode, 8)
    return 0o1777 if mount.name is None else 0o777


def _parse_size_limit_bytes(mount: ScratchMount) -> int | None:
    return None if mount.size is None else memory_bytes(mount.size)


def _make_tmpfs_options(mount: ScratchMount, mode: int) -> dict[str, str]:
    size_bytes = _parse_size_limit_bytes(mount)
    size = "" if size_bytes is None else f",size={size_bytes}"
    return {"type": "tmpfs", "device": "tmpfs", "o": f"mode={mode:o}{size}"}

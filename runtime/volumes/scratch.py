"""Scratch directories: which volumes of the engine a replica needs for them, and their mounts. Pure.

A directory on disk is an engine's volume, so that it outlives its container. So is a directory in memory with a name,
which several containers may share; the engine keeps its files while a container that mounts it runs. A directory in
memory without a name is a tmpfs of its container.

The anonymous volumes of jobs and hooks end with their attempt, so they are handled here, too. Those of replicas have
become named volumes by then (see `anonymous`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec import Struct

from consensus.model.mounts import Mounting, ScratchMount
from consensus.model.quantity import memory_bytes
from runtime import labels
from runtime.engine.base import Mount


class ScratchVolume(Struct, frozen=True):
    """An engine's volume for a scratch directory, with the options of the engine's `local` driver.

    `mode` is None if the directory gets the permissions that it has in the image.
    """

    name: str
    mode: int | None
    options: Mapping[str, str]


def scratch_volumes(container: Mounting, task_id: str, name: str = "") -> Iterator[ScratchVolume]:
    """The volumes that must exist before the container is created. `name` is as in `scratch_mounts`."""
    for i, mount in enumerate(container.scratch):
        if not _is_tmpfs(mount):
            engine_name, mode = _engine_name(mount, task_id, name, i), _mode(mount)
            yield ScratchVolume(engine_name, mode, _memory_options(mount, mode) if mount.memory else {})
    for i in range(len(container.anonymous_volumes)):
        yield ScratchVolume(_anonymous_name(task_id, name, i), None, {})


def scratch_mounts(container: Mounting, task_id: str, name: str = "") -> Iterator[Mount]:
    """The engine's mounts. `name` is that of a sidecar or init container; the main container has none."""
    for i, mount in enumerate(container.scratch):
        if _is_tmpfs(mount):
            yield Mount(
                kind="tmpfs",
                source="",
                target=mount.mount_path,
                size_bytes=_size_bytes(mount),
                executable=mount.executable,
                mode=_mode(mount),
                uid=mount.uid or 0,
                gid=mount.gid or 0,
            )
        else:
            source = _engine_name(mount, task_id, name, i)
            yield Mount(kind="volume", source=source, target=mount.mount_path, is_scratch=True)
    for i, path in enumerate(container.anonymous_volumes):
        yield Mount(kind="volume", source=_anonymous_name(task_id, name, i), target=path)


def _anonymous_name(task_id: str, container: str, index: int) -> str:
    return labels.scratch_name(task_id, f"{container}A{index}")


def _is_tmpfs(mount: ScratchMount) -> bool:
    return mount.memory and mount.name is None


def _engine_name(mount: ScratchMount, task_id: str, container: str, index: int) -> str:
    # Names have no capitals, so a directory without a name never gets the volume of another.
    return labels.scratch_name(task_id, mount.name or f"{container}S{index}")


def _mode(mount: ScratchMount) -> int:
    """By default, all users may write. In a directory of one container, as in /tmp, they may only delete their own
    files; programs such as Ruby's `tmpdir` insist on that. Containers that share a directory may replace each other's
    files, as in Kubernetes."""
    if mount.mode is not None:
        return int(mount.mode, 8)
    return 0o1777 if mount.name is None else 0o777


def _size_bytes(mount: ScratchMount) -> int | None:
    return None if mount.size is None else memory_bytes(mount.size)


def _memory_options(mount: ScratchMount, mode: int) -> dict[str, str]:
    size_bytes = _size_bytes(mount)
    size = "" if size_bytes is None else f",size={size_bytes}"
    return {"type": "tmpfs", "device": "tmpfs", "o": f"mode={mode:o}{size}"}

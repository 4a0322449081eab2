"""Copies the files of one container engine volume into another."""

import os
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from runtime.engine.base import HOLDER_IMAGE, ContainerSpec, Engine, Mount, VolumeState
from runtime.engine.docker.volume_permissions import is_reachable
from runtime.engine.errors import ContainerNotFound
from runtime.volumes.copying.directory_replacement import copy_contents, replace_contents

HELPER_MOUNT_PATH = "/volume"
_REMOVE_TIMEOUT_S = 10.0


async def copy_volume(engine: Engine, source: VolumeState, target: VolumeState, labels: Mapping[str, str]) -> None:
    """Copy the files of `source` to `target`, keeping owners and permissions. Neither may be in use.

    An interrupted copy can be repeated. `labels` mark the helper containers that are needed if the daemon cannot reach
    the engine's directories. Raises EngineError and OSError.
    """
    if engine.name == "process" or (os.geteuid() == 0 and is_reachable(source) and is_reachable(target)):
        await trio.to_thread.run_sync(replace_contents, Path(target.path), partial(copy_contents, Path(source.path)))
    else:
        await copy_via_helper_containers(engine, source, target, labels)


async def copy_via_helper_containers(
    engine: Engine, source: VolumeState, target: VolumeState, labels: Mapping[str, str]
) -> None:
    """Copy a volume by streaming an archive between two helper containers that are never started.

    One container is not enough, because Docker locks a container while an archive of it is being read.
    """
    await engine.ensure_image(HOLDER_IMAGE)
    async with (
        open_helper_container(engine, source, f"{target.name}.from", labels) as reader,
        open_helper_container(engine, target, f"{target.name}.to", labels) as writer,
        engine.read_files(reader, HELPER_MOUNT_PATH) as pieces,
    ):
        await engine.write_files(writer, "/", pieces)


@asynccontextmanager
async def open_helper_container(
    engine: Engine, volume: VolumeState, name: str, labels: Mapping[str, str]
) -> AsyncIterator[str]:
    """Create a temporary helper container that mounts the volume at `HELPER_MOUNT_PATH`, and yield its ID."""
    with suppress(ContainerNotFound):
        await engine.remove(name, force=True)  # The daemon may have been killed during an earlier copy.
    mount = Mount(kind="volume", source=volume.name, target=HELPER_MOUNT_PATH, is_scratch=True)
    spec = ContainerSpec(name=name, image=HOLDER_IMAGE, labels=labels, mounts=(mount,), network="none")
    engine_id = await engine.create(spec)
    try:
        yield engine_id
    finally:
        with trio.move_on_after(_REMOVE_TIMEOUT_S, shield=True), suppress(ContainerNotFound):
            await engine.remove(engine_id, force=True)

"""Mount a single subdirectory of a volume (`sub_path`), on both old and new Docker versions.

Since API version 1.45 (Docker 26), the engine does this itself and never leaves the volume. On older engines the
subdirectory is bind-mounted by its host path, where the engine would follow symbolic links to anywhere. So the daemon
checks the path before each start, which requires it to be root on that machine. A running container could still insert
a link between the check and the start, so users whose permissions are limited to a namespace may not use sub-path
mounts on older engines.
"""

import os
from pathlib import Path

import anyio.to_thread
from msgspec.structs import replace

from runtime.engine.base import Mount, VolumeState
from runtime.engine.docker.json_conversion import parse_volume_state
from runtime.engine.docker.volume_permissions import is_reachable, make_directory_via_archive
from runtime.engine.docker_api import Docker
from runtime.engine.docker_api.responses import Volume, decoded
from runtime.engine.errors import InvalidSpec
from runtime.engine.sub_directories import make_sub_directory

_SINCE = (1, 45)


def supports_sub_paths(docker: Docker) -> bool:
    """Return whether the engine natively supports mounting a subdirectory of a volume."""
    return docker.api >= _SINCE


async def convert_sub_paths_to_binds(docker: Docker, mounts: tuple[Mount, ...]) -> tuple[Mount, ...]:
    """Replace sub-path mounts with bind mounts if the engine lacks native support. Raises DockerError."""
    if supports_sub_paths(docker) or not any(mount.sub_path for mount in mounts):
        return mounts
    return tuple([await _convert_to_bind(docker, mount) if mount.sub_path else mount for mount in mounts])


async def _convert_to_bind(docker: Docker, mount: Mount) -> Mount:
    volume = parse_volume_state(decoded(Volume, await (await docker.volumes.get(mount.source)).show()))
    if volume.on_demand:
        raise _make_unsupported_error(docker, mount.sub_path)
    return replace(mount, kind="bind", source=os.path.join(volume.path, mount.sub_path), sub_path="", is_scratch=False)


async def make_directory(docker: Docker, volume: VolumeState, path: str, image: str) -> None:
    """Create a directory in a volume, for `Engine.make_directory`. Also raises DockerError."""
    if is_reachable(volume):
        await anyio.to_thread.run_sync(make_sub_directory, Path(volume.path), path)
    elif supports_sub_paths(docker):
        await make_directory_via_archive(docker, volume, path, image)
    else:
        raise _make_unsupported_error(docker, path)


def _make_unsupported_error(docker: Docker, path: str) -> InvalidSpec:
    return InvalidSpec(
        f"sub_path {path!r}: this engine (API {docker.api[0]}.{docker.api[1]}) can only mount a part of a local volume,"
        " and the daemon must be root on its machine; Docker 26 can mount a part of any volume"
    )

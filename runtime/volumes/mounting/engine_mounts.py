"""Translates container mounts and cluster volumes into the engine's mounts and volume options. Does no I/O.

Source: Docker's local volume driver (`docker volume create --opt type=… --opt o=… --opt device=…`, mount(8)).
"""

from collections.abc import Callable, Mapping

from consensus.model.mounts import BindMount, HasMounts, VolumeMount
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from runtime.engine.base import Mount
from runtime.volumes.mounting.scratch import list_scratch_mounts


def build_engine_mounts(
    container: HasMounts,
    task_id: str,
    *,
    find_volume: Callable[[str], Volume | None],
    engine_name: Callable[[str], str],
    name: str = "",
) -> tuple[Mount, ...]:
    """Return all engine mounts of a container.

    `name` identifies a sidecar or init container, and is empty for the main container. `engine_name` returns the
    engine's name for a volume.
    """
    return (
        *(to_engine_mount(mount, find_volume(mount.name), engine_name(mount.name)) for mount in container.volumes),
        *map(_to_engine_bind_mount, container.binds),
        *list_scratch_mounts(container, task_id, name),
    )


def to_engine_mount(mount: VolumeMount, volume: Volume | None, engine_name: str) -> Mount:
    """Return the engine mount for `mount`. A volume that the cluster does not know is mounted as a local volume."""
    read_only = mount.read_only or (volume is not None and volume.is_read_only)
    name = strip_namespace(mount.name)
    match volume:
        case Volume(type="hostpath", path=str(path)):
            source = f"{path.rstrip('/')}/{mount.sub_path}" if mount.sub_path else path
            return Mount(kind="bind", source=source, target=mount.mount_path, read_only=read_only, name=name)
        case Volume(type="ephemeral"):
            return Mount(kind="tmpfs", source="", target=mount.mount_path, size_bytes=volume.size_bytes, name=name)
        case _:
            return Mount(
                kind="volume",
                source=engine_name,
                target=mount.mount_path,
                read_only=read_only,
                sub_path=mount.sub_path or "",
                is_scratch=mount.no_copy,
                name=name,
            )


def _to_engine_bind_mount(mount: BindMount) -> Mount:
    return Mount(kind="bind", source=mount.host_path, target=mount.mount_path, read_only=mount.read_only)


def needs_engine_volume(volume: Volume | None) -> bool:
    """Return whether `volume` needs an engine volume, which must exist before the container is created."""
    return volume is None or volume.type in ("local", "nfs", "network", "folder")


def build_local_driver_options(volume: Volume | None, address: str = "") -> Mapping[str, str]:
    """Return the options for the engine's `local` volume driver.

    `address` is the validated IP address of the server of a guarded (access-checked) network volume. Passing it ensures
    that neither the engine nor the kernel resolves the name again.
    """
    if volume is None:
        return {}
    if volume.type == "local":
        return {} if volume.size_bytes is None else {"size": str(volume.size_bytes)}
    server = address or volume.server
    options = f"addr={server}"
    if address and volume.filesystem in ("cifs", "smb3"):
        # A DFS referral would send the kernel to another server.
        options += ",nodfs"
    if volume.mount_options:
        options += f",{volume.mount_options}"
    device = f":{volume.path}" if volume.type == "nfs" else f"//{server}{volume.path}"
    return {"type": volume.filesystem or "nfs", "o": options, "device": device}

"""What each path of a stack's containers has now, and what a deploy would give it."""

from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.mounts.facts import ProjectMount
from consensus.model.mount_source import join_sub_paths, list_parents, spell_path_source
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec

ContainerPath = tuple[str, str]
"""A service's name, and a normalised path in its container."""


class MountedData(Struct, frozen=True, kw_only=True):
    """The data at a container path: a place in a volume, a host path, or else config files.

    Attributes:
        host_path: also set for a volume that is a folder of a node.
        source: the path in the compose files, if it is known.
    """

    volume: str = ""
    sub_path: str = ""
    host_path: str = ""
    read_only: bool = False
    source: str = ""

    @property
    def address(self) -> str:
        return join_sub_paths(self.volume, self.sub_path)


def make_container_path(service: str, target: str) -> ContainerPath:
    return service.lower(), normalize_path(target)


def find_enclosing_mount(
    mounts: Mapping[ContainerPath, MountedData], path: ContainerPath
) -> tuple[MountedData, MountedData] | None:
    """Return the mount that contains a container path which is no mount point, and the data that the path has in it."""
    service, target = path
    for top, rest in list_parents(target):
        if (outer := mounts.get((service, top))) is not None:
            inner = replace(
                outer,
                sub_path=outer.volume and join_sub_paths(outer.sub_path, rest),
                host_path=outer.host_path and join_sub_paths(outer.host_path, rest),
                source=outer.source and spell_path_source(join_sub_paths(outer.source, rest)),
            )
            return (outer, inner) if rest else None
    return None


def map_spec_mounts(specs: Iterable[WorkloadSpec], volumes: Mapping[str, Volume]) -> dict[ContainerPath, MountedData]:
    """Return the data at each path that the specs mount. `volumes` is keyed by unqualified name."""
    found: dict[ContainerPath, MountedData] = {}
    for container in (each for spec in specs for _, each in spec.containers):
        files = [each.path("config") for each in container.configs if each.env is None]
        data = dict.fromkeys((*files, *(each.mount_path for each in container.data_directories)), MountedData())
        for bind in container.binds:
            data[bind.mount_path] = MountedData(host_path=spell_path_source(bind.host_path), read_only=bind.read_only)
        for mount in (each for each in container.volumes if not each.per_replica):
            name = strip_namespace(mount.name)
            data[mount.mount_path] = _describe_volume(volumes, name, mount.sub_path or "", read_only=mount.read_only)
        found |= {make_container_path(strip_namespace(container.name), path): each for path, each in data.items()}
    return found


def map_project_mounts(
    mounts: Iterable[ProjectMount], volumes: Mapping[str, Volume]
) -> dict[ContainerPath, MountedData]:
    """Return the data at the target of each resolved bind mount."""
    found = {}
    for mount in mounts:
        home, source, read_only = mount.home, mount.source, mount.read_only
        if home is None:
            data = MountedData(host_path=source if source.startswith("/") else "", read_only=read_only, source=source)
        else:
            data = _describe_volume(
                volumes, home.volume, home.sub_path, read_only=read_only, source=source, top=home.host_path
            )
        found[make_container_path(mount.service, mount.target)] = data
    return found


def _describe_volume(
    volumes: Mapping[str, Volume], name: str, sub_path: str, *, read_only: bool, source: str = "", top: str = ""
) -> MountedData:
    if (volume := volumes.get(name)) is not None:
        top = (volume.path or "") if volume.type == "hostpath" else ""
    host_path = top and spell_path_source(join_sub_paths(top, sub_path))
    return MountedData(volume=name, sub_path=sub_path, host_path=host_path, read_only=read_only, source=source)

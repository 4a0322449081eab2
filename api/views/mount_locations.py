"""API views of where the live files of each mount are, and how to reach them."""

import posixpath
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.mount_source import MountSource, find_relative_path, is_path_source, join_sub_paths
from consensus.model.mounts import BindMount, VolumeMount, normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.side_container import SideContainer
from consensus.model.task import TaskState
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.mount_sources.folder_owners import FolderOwners
from consensus.queries.mount_sources.folder_shares import list_current_sources, list_mounting_specs
from consensus.queries.mount_sources.source_homes import find_machine_node
from consensus.queries.volumes.host_path_homes import find_home_node
from consensus.store.state import State

MountKind = Literal["volume", "host_path", "config", "project_files"]


class MountLocation(Struct, frozen=True, kw_only=True):
    """A mount of a service, and the location of its live files.

    Attributes:
        container: the name of a sidecar or init container. Empty for the main container.
        source: the path in the compose file, such as ``./data``. Empty for a named volume, or if it is not recorded.
        kind: `volume`, `host_path` (a path of a node), `config` (config files), or `project_files` (a read-only copy
            that each deploy replaces).
        path: the path in the volume, or on the node. Empty for config files, and for a project's folder if the client
            may not read nodes.
        node_id: the node with the files. Null if no single node has them, or the client may not read nodes.
        location: the location in words.
        is_source_outdated: whether containers write to the volume, so that `source` is only an old copy.
        source_folder: the path of that old copy, if it is on a node and the client may read nodes.
        read_command: the command line that copies the live files to the current directory. Empty if there is none.
        edit_command: the command line that puts a local ``FILE`` into the mount. Empty if there is none.
    """

    service: str
    container: str = ""
    mount_path: str
    read_only: bool
    source: str = ""
    kind: MountKind
    volume: str = ""
    path: str = ""
    node_id: str | None = None
    location: str
    is_source_outdated: bool = False
    source_folder: str = ""
    read_command: str = ""
    edit_command: str = ""


def locate_mounts(state: State, specs: Iterable[WorkloadSpec], *, shows_nodes: bool) -> list[MountLocation]:
    """Return the mounts of apps and jobs. Nodes, and paths that only the nodes have reported, need `shows_nodes`."""
    owners = FolderOwners(state)
    return [
        mount
        for spec in specs
        for prefix, container in spec.containers
        for mount in _ContainerMounts(
            state, owners, spec, container, container.name if prefix else "", shows_nodes
        ).list()
    ]


def locate_volume_mounts(state: State, volume: Volume, *, shows_nodes: bool) -> list[MountLocation]:
    """Return the mounts of one volume."""
    mounts = locate_mounts(state, list_mounting_specs(state, volume.name), shows_nodes=shows_nodes)
    return [each for each in mounts if each.volume == strip_namespace(volume.name)]


class _ContainerMounts:
    def __init__(
        self,
        state: State,
        owners: FolderOwners,
        spec: WorkloadSpec,
        container: WorkloadSpec | SideContainer,
        name: str,
        shows_nodes: bool,
    ) -> None:
        self._state, self._spec, self._container, self._name = state, spec, container, name
        self._owners, self._shows_nodes = owners, shows_nodes
        self._service = strip_namespace(spec.name)

    def list(self) -> Iterator[MountLocation]:
        yield from map(self._locate_volume, self._container.volumes)
        yield from map(self._locate_bind, self._container.binds)
        yield from self._locate_configs()

    def _make(self, mount_path: str, kind: MountKind, location: str, *, read_only: bool) -> MountLocation:
        return MountLocation(
            service=self._service,
            container=self._name,
            mount_path=mount_path,
            read_only=read_only,
            kind=kind,
            location=location,
        )

    def _add_node(self, item: MountLocation, node_id: str | None) -> MountLocation:
        if node_id is None or not self._shows_nodes:
            return item
        return replace(item, node_id=node_id, location=f"{item.location} on {node_id}")

    def _locate_bind(self, mount: BindMount) -> MountLocation:
        item = self._make(mount.mount_path, "host_path", f"host path {mount.host_path}", read_only=mount.read_only)
        return self._add_node(replace(item, path=mount.host_path), self._find_path_node(mount.host_path))

    def _find_path_node(self, path: str) -> str | None:
        nodes = {task.node_id for task in self._state.list_app_tasks(self._spec.name) if task.wanted and task.node_id}
        if nodes:
            return nodes.pop() if len(nodes) == 1 else None
        return find_home_node(self._state, path, self._spec.name)

    def _locate_volume(self, mount: VolumeMount) -> MountLocation:
        name, inner = strip_namespace(mount.name), normalize_path(f"/{mount.sub_path or ''}")[1:]
        location = f"volume {name}" + "-N of each replica" * mount.per_replica + (f", path /{inner}" if inner else "")
        item = self._make(mount.mount_path, "volume", location, read_only=mount.read_only)
        item = replace(item, volume=name, path=f"/{inner}")
        if (volume := self._state.volumes.get(mount.name)) is None or mount.per_replica:
            return item
        source, rest = _find_source(volume, inner)
        if source is not None:
            item = replace(item, source=posixpath.join(source.path, rest) if rest else source.path)
        if volume.type == "folder":
            return replace(item, kind="project_files", location="a read-only copy of the project's files")
        if volume.type == "hostpath":
            path = join_sub_paths(volume.path or "", inner) if self._shows_nodes or source is None else ""
            item = replace(
                item, kind="host_path", path=path, location=f"host path {path}" if path else "the folder itself"
            )
            return self._add_node(item, volume.node_id or self._find_path_node(volume.path or ""))
        if source is not None and source.is_written and not self._is_live_elsewhere(source):
            item = replace(item, is_source_outdated=True, source_folder=self._find_source_folder(source, rest))
        # A record that an upgrade has derived does not know its kind.
        is_file = source is not None and not rest and (source.is_file or name.endswith(".file"))
        return self._add_node(self._add_commands(item, volume, is_file=is_file), volume.node_id)

    def _is_live_elsewhere(self, source: MountSource) -> bool:
        """Return whether another stack writes to the source's folder in place, so that it is no old copy."""
        return any(self._owners.find_live_folder(each.machine, each.place.path) for each in source.origins)

    def _find_source_folder(self, source: MountSource, rest: str) -> str:
        on_nodes = [
            each for each in source.origins if self._shows_nodes and find_machine_node(self._state, each.machine)
        ]
        return join_sub_paths(on_nodes[-1].place.path, rest) if on_nodes else ""

    def _add_commands(self, item: MountLocation, volume: Volume, *, is_file: bool) -> MountLocation:
        tasks = self._state.list_app_tasks(self._spec.name)
        is_running = any(task.wanted and not task.run and task.status.state is TaskState.RUNNING for task in tasks)
        namespace = ("-n", volume.namespace)
        if not is_running or self._name:
            words = ("volume", "backup", item.volume, f"{item.volume}.tar.gz", "--compression", "gzip", *namespace)
            has_archive = volume.type == "local" and volume.node_id is not None
            return replace(item, read_command=_format_command(*words)) if has_archive else item
        target, copy = f"{self._service}:{item.mount_path}", f"{posixpath.basename(item.mount_path) or 'root'}-live"
        item = replace(item, read_command=_format_command("cp", target, copy, *namespace))
        if item.read_only or volume.is_read_only:
            return item
        if is_file:
            # `cp` replaces a file, which is impossible for a mount point.
            write = _format_command("exec", "-i", self._service, *namespace, "--", "dd", f"of={item.mount_path}")
            return replace(item, edit_command=f"{write} < FILE")
        return replace(item, edit_command=_format_command("cp", "FILE", target, *namespace))

    def _locate_configs(self) -> Iterator[MountLocation]:
        """Yield one item for each config file, or for each directory of them."""
        mounts = {each.path("config"): each for each in self._container.configs if each.env is None}
        directories = [each.mount_path for each in self._container.data_directories]
        groups = defaultdict[str, list[str]](list)
        for path in sorted(mounts):
            groups[next((top for top in directories if find_relative_path(path, top)), path)].append(path)
        for top, paths in groups.items():
            location = f"config {strip_namespace(mounts[top].name)}" if top in mounts else f"{len(paths)} config files"
            yield self._make(top, "config", location, read_only=not any(mounts[path].writable for path in paths))


def _find_source(volume: Volume, inner: str) -> tuple[MountSource | None, str]:
    """Return the nearest source whose home contains a path of the volume, and the path relative to that home.

    Of equally near ones, the last was recorded most recently. The result is None if that is a named volume.
    """
    found = [
        (each, rest)
        for each in reversed(list_current_sources(volume))
        if (rest := find_relative_path(inner, each.sub_path)) is not None
    ]
    source, rest = min(found, key=lambda pair: len(pair[1]), default=(None, ""))
    return (source, rest) if source is not None and is_path_source(source.path) else (None, "")


def _format_command(*words: str) -> str:
    return shlex.join(("hivemind", *words))

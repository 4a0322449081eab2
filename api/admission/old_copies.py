"""Rejects a new mount of a host path that is only the old copy of a project folder, whose data is in a volume."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from api.http.errors import ApiError
from api.views import mount_steps
from consensus import commands
from consensus.model.mount_source import Separation, find_relative_path, join_sub_paths, spell_path_source
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.backups.stack_backups import is_managed
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.mount_sources.folder_owners import FolderOwners
from consensus.store.state import State
from consensus.store.tables import list_keys

MayRead = Callable[[str], bool]
"""Says whether the user may read the volumes of a namespace."""


def list_command_specs(command: commands.AnyCommand) -> Iterator[WorkloadSpec]:
    """Yield the specs that a command gives to apps and jobs."""
    match command:
        case commands.Batch():
            yield from (spec for each in command.commands for spec in list_command_specs(each))
        case commands.DeployApp() | commands.CreateJob() | commands.UpdateJob():
            yield command.spec
        case commands.CreateDeployment() if command.change.spec is not None:
            yield command.change.spec


def reject_old_copies(
    state: State,
    namespace: str,
    specs: Iterable[WorkloadSpec],
    may_read: MayRead,
    new_volumes: Mapping[str, Volume] = {},
) -> None:
    """Raise DecisionNeeded if a spec mounts an old copy that its namespace does not mount yet."""
    paths = {path for spec in specs for path in _list_host_paths(state, namespace, spec, new_volumes)}
    if not (refusals := dict(list_refusals(state, namespace, paths, may_read))):
        return
    rows = (getattr(state, table)[key] for table in ("apps", "jobs") for key in list_keys(state, table, namespace))
    mounted = {path for row in rows for path in _list_host_paths(state, namespace, row.spec, {})}
    if added := refusals.keys() - mounted:
        raise refusals[min(added)]


def _list_host_paths(state: State, namespace: str, spec: WorkloadSpec, new: Mapping[str, Volume]) -> Iterator[str]:
    yield from map(spell_path_source, spec.host_paths)
    for mount in spec.all_volume_mounts:
        name = strip_namespace(mount.name)
        volume = find_row_by_name(state, "volumes", namespace, name) or new.get(name)
        # The home of a project's folder was checked as that source.
        if volume is not None and volume.type == "hostpath" and volume.path and not volume.sources:
            yield spell_path_source(join_sub_paths(volume.path, mount.sub_path or ""))


def list_refusals(
    state: State, namespace: str, paths: Collection[str], may_read: MayRead
) -> Iterator[tuple[str, ApiError]]:
    """Yield each of the normalised host paths that lies in an old copy, with its refusal."""
    for path, top, volume in list_overlaps(state, namespace, paths, may_read):
        if find_relative_path(path, top) is not None:
            owner = f"volume {strip_namespace(volume.name)} of stack {volume.namespace}"
            is_database = is_managed(state, volume.name)
            first = mount_steps.connect_to_database() if is_database else mount_steps.share_volume(volume)
            ways = [first, mount_steps.separate_source(namespace, path, volume)]
            problem = f"the host path {path} has only old files, since its data is in {owner}"
            yield path, mount_steps.make_refusal(problem, ways)


def list_overlaps(
    state: State, namespace: str, paths: Collection[str], may_read: MayRead
) -> Iterator[tuple[str, str, Volume]]:
    """Yield each host path with an old copy inside or around it, and that copy's volume, unless they were separated."""
    owners = FolderOwners(state)
    for home in owners.list_old_copies() if paths else ():
        volume, top = home.volume, home.origin.place.path
        for path in sorted(paths) if may_read(volume.namespace) else ():
            if Separation(namespace, path) in volume.separations:
                continue
            if find_relative_path(top, path) is not None:
                yield path, top, volume
            elif find_relative_path(path, top) is not None:
                live = owners.find_live_folder(home.origin.machine, path)
                if live is None or find_relative_path(live, top) is None:
                    yield path, top, volume

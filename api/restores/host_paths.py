"""Plans which host paths a stack restore replaces on request, and which files excluded from backups it keeps."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, PermissionDenied
from api.restores.shared_folders import map_folder_entries
from consensus.model.backup_selection import (
    is_within,
    list_exclusion_patterns,
    make_exclusion_filter,
    paths_overlap,
    split_node_and_path,
)
from consensus.model.host_path_home import list_overlap_terms
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.path_patterns import PatternError
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry
from consensus.model.restore import PathRestore, VolumeRestore
from consensus.model.stack_backup_contents import StackContents
from consensus.queries.backups.host_path_backups import (
    NoHolder,
    find_host_path_node,
    list_stranded_host_volumes,
    map_host_paths_to_nodes,
)
from consensus.queries.backups.restores import find_volume, has_data
from consensus.queries.backups.stack_backups import get_stack_backup_state, list_exclude_patterns
from consensus.queries.mount_sources.folder_shares import list_mounting_specs
from consensus.store import secondary_indexes
from consensus.store.state import State


def authorise_host_path_restore(call: Call, field: str) -> None:
    """Raise PermissionDenied unless the user has node access, since the daemon accesses host paths as root."""
    if not call.author.may_grant_node_access:
        raise PermissionDenied(f"{field}: host paths need permission {call.author.missing_permission_text}")


def plan_host_path_restores(
    state: State, point: RecoveryPoint, contents: StackContents, choices: Sequence[str]
) -> tuple[PathRestore, ...]:
    """Plan the restore of each host path in `choices`. Raises InvalidRequest and Conflict."""
    entries = map_folder_entries(state, point) | {each.host_path: each for each in point.volumes if each.host_path}
    planned = []
    mounted = {normalize_path(path) for spec in contents.workloads for path in spec.host_paths}
    mounted.update(
        normalize_path(each.path) for each in contents.volumes.values() if each.type == "hostpath" and each.path
    )
    for choice in choices:
        path = split_node_and_path(choice)[1]
        if (entry := entries.get(path)) is None or path not in mounted | map_host_paths_to_nodes(
            state, point.name
        ).keys():
            has = ", ".join(sorted(entries)) or "it has none"
            raise InvalidRequest(f"host_paths: expected a host path of recovery point {point.id} ({has}), got {path!r}")
        try:
            node_id = find_host_path_node(state, point.name, choice, entry.node)
        except NoHolder as error:
            hint = "" if "NODE:" in str(error) else f"; `--host-path NODE:{path}` restores it on another node"
            raise Conflict(f"host path {path}: {error}{hint}") from None
        keeps = _list_kept_file_patterns(
            entry, list_exclusion_patterns(get_stack_backup_state(state, point.name).settings.exclude, path)
        )
        planned.append(
            PathRestore(
                path=path,
                node_id=node_id,
                is_file=entry.is_file,
                size_bytes=entry.data.size_bytes,
                keeps=keeps,
                volume="" if entry.host_path else entry.name,
            )
        )
    return tuple(planned)


def reject_stranded_host_volumes(
    state: State, point: RecoveryPoint, contents: StackContents, paths: Sequence[PathRestore]
) -> None:
    """Raise Conflict if a restored app could never start, because it mounts a directory of a removed node."""
    mounted = {mount.name for spec in contents.apps.values() for mount in spec.all_volume_mounts}
    for volume, node_id in list_stranded_host_volumes(state, point.name, paths):
        name, path = strip_namespace(volume.name), normalize_path(volume.path or "")
        if node_id or name not in map(strip_namespace, mounted):
            continue
        remedy = (
            "restore or copy the files to that path on another node, run"
            f" `hivemind volume move {name} NODE -n {point.name}`, and restore again"
        )
        if saved := [each.host_path for each in point.volumes if each.host_path and is_within(path, each.host_path)]:
            remedy = f"add `--host-path NODE:{saved[0]}` to restore it on another node"
        raise Conflict(f"volume {name} is the directory {path} on node {volume.node_id}, which was removed: {remedy}")


def keep_excluded(state: State, point: RecoveryPoint, volumes: Sequence[VolumeRestore]) -> tuple[VolumeRestore, ...]:
    """Return `volumes`, configured to preserve live files that are excluded from backups.

    Either the recovery point or the current backup settings may exclude them.
    """
    entries, planned = {each.name: each for each in point.volumes}, []
    for each in volumes:
        volume = find_volume(state, point.name, each.name)
        if volume is not None and has_data(state, volume) and each.source == "archive":
            each = replace(
                each, keeps=_list_kept_file_patterns(entries[each.name], list_exclude_patterns(state, volume))
            )
        planned.append(each)
    return tuple(planned)


def _list_kept_file_patterns(entry: VolumeEntry, present: tuple[str, ...]) -> tuple[tuple[str, ...], ...]:
    keeps = tuple(dict.fromkeys(filter(None, (entry.excludes, present))))
    try:
        make_exclusion_filter(*keeps)
    except PatternError as error:
        raise Conflict(f"the exclusions of {entry.host_path or entry.name} are invalid: {error}") from None
    return keeps


def warn_about_host_paths(state: State, point: RecoveryPoint, paths: Sequence[PathRestore]) -> Iterator[str]:
    for path in sorted({each.host_path for each in point.volumes} - {"", *(each.path for each in paths)}):
        yield f"host path {path} is in the recovery point, but only `--host-path {path}` restores it"
    for each in paths:
        sources = (
            path
            for path in state.list_terms(secondary_indexes.SPECS_BY_HOST_PATH)
            if paths_overlap(normalize_path(path), each.path)
        )
        keys = state.find(
            secondary_indexes.SPECS_BY_HOST_PATH, *(path for path in sources if normalize_path(path) != "/")
        )
        volumes = state.find(secondary_indexes.VOLUMES_BY_PATH_TREE, *list_overlap_terms(each.path))
        users = (spec for name in volumes for spec in list_mounting_specs(state, name))
        if others := sorted({it.namespace for it in (*(state.specs[key] for key in keys), *users)} - {point.name}):
            yield f"host path {each.path} is also mounted by {', '.join(others[:10])}, which this restore does not stop"

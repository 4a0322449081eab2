"""Decides whether, where and at what cost a volume can be replaced by the folder that it was made from.

Afterwards the volume is of type `hostpath`, so other projects on that node can mount the same files.
"""

import posixpath
from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.backup_policy import StackBackupSettings
from consensus.model.backup_selection import is_within, list_exclusion_patterns, list_host_path_problems
from consensus.model.mount_source import MountSource, SourceOrigin, find_relative_path, join_sub_paths, paths_overlap
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.operation import Operation
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.backups.stack_backups import get_stack_backup_state, is_excluded, is_managed
from consensus.queries.mount_sources.source_homes import find_machine_node
from consensus.queries.operations.operation_claims import is_alive, list_operations
from consensus.queries.volumes.copy_records import (
    find_live_copy,
    is_node_lost_or_removed,
    list_live_copies,
    list_tasks_using_volume,
)
from consensus.queries.volumes.host_path_homes import (
    find_home_node,
    is_global,
    list_bound_volumes,
    map_data_paths,
    may_run_on,
)
from consensus.queries.volumes.volume_groups import find_replication_policy, find_volume_group
from consensus.store import secondary_indexes
from consensus.store.state import State


class NotShareable(Exception):
    """A volume cannot be replaced by its folder. The message is for the user, and names the way forward."""


class SharedFolder(Struct, frozen=True, kw_only=True):
    """The directory of a node that corresponds to a volume's root.

    Attributes:
        parts: the relative paths that the stack mounts from it. "" is the whole directory.
        origins: where the last deploy from that node found these paths.
    """

    stack: str
    node_id: str
    path: str
    parts: tuple[str, ...] = ("",)
    origins: tuple[SourceOrigin, ...] = ()

    @property
    def mounted_paths(self) -> list[str]:
        return [join_sub_paths(self.path, part) for part in self.parts]

    def overlaps(self, path: str) -> bool:
        return any(paths_overlap(path, each) for each in self.mounted_paths)

    def is_inside(self, path: str) -> bool:
        """Return whether `path` is a parent of the directory."""
        return bool(find_relative_path(self.path, path))


def list_current_sources(volume: Volume) -> list[MountSource]:
    return [each for each in volume.sources or () if not each.is_former]


def list_mounting_specs(state: State, volume: str) -> list[WorkloadSpec]:
    """Return the current specs of the apps and jobs that mount a volume."""
    tables = ("apps", "jobs")
    return [
        getattr(state, table)[key].spec for table in tables for key in sorted(state.find_rows_mounting(table, [volume]))
    ]


def locate_folder(state: State, volume: Volume, node_id: str | None = None) -> SharedFolder:
    """Return the folder of a volume's sources on `node_id`, or on the only node that has one. Raises NotShareable."""
    name, stack, sources = strip_namespace(volume.name), volume.namespace, _list_sources_to_share(volume)
    if is_managed(state, volume.name):
        # No choice of a node or folder would help.
        raise NotShareable(_explain_managed_volume(name))
    by_node: dict[str, list[tuple[MountSource, SourceOrigin]]] = {}
    for source in sources:
        for origin in source.origins:
            if (found := find_machine_node(state, origin.machine)) is not None and node_id in (None, found):
                by_node.setdefault(found, []).append((source, origin))
    redeploy = f"run `hivemind stack deploy {stack}` in the project's folder on {node_id or 'a node'}, and try again"
    if not by_node:
        raise NotShareable(
            f"volume {volume.name!r} was not deployed from a folder on {node_id or 'a node'}: copy the project there,"
            f" {redeploy}"
        )
    if len(by_node) > 1:
        raise NotShareable(
            f"volume {name} was deployed from folders on the nodes {', '.join(sorted(by_node))}: choose one with"
            " `--node NODE`"
        )
    ((node_id, located),) = by_node.items()
    roots = {_find_root(source, origin) for source, origin in located}
    parts = {source.sub_path for source, _ in located}
    mounts = (each for spec in list_mounting_specs(state, volume.name) for each in spec.all_volume_mounts)
    mounted = {posixpath.normpath(f"/{each.sub_path or ''}")[1:] for each in mounts if each.name == volume.name}
    if len(roots) > 1 or None in roots:
        paths = ", ".join(sorted(origin.place.path for _, origin in located))
        inner = ", ".join(sorted(f"/{each}" for each in parts))
        raise NotShareable(
            f"volume {name} has {paths} as {inner}, so no directory corresponds to it: give them these names again,"
            f" {redeploy}"
        )
    if outside := [path for path in sorted(mounted) if all(find_relative_path(path, each) is None for each in parts)]:
        raise NotShareable(f"the folder of /{outside[0]} in volume {name} is not known: {redeploy}")
    return SharedFolder(
        stack=stack,
        node_id=node_id,
        path=str(roots.pop()),
        parts=tuple(sorted(path for path in parts if not any(find_relative_path(path, each) for each in parts))),
        origins=tuple(origin for _, origin in located),
    )


def _explain_managed_volume(name: str) -> str:
    return f"a managed database needs volume {name}: let other projects connect to the database instead"


def _list_sources_to_share(volume: Volume) -> list[MountSource]:
    """Return the host path that was bound to the whole volume after its folder's last deploy, or else the folders."""
    located = [each for each in list_current_sources(volume) if each.origins]
    if located and located[-1].path.startswith("/") and not located[-1].sub_path:
        return located[-1:]
    return [each for each in located if not each.path.startswith("/")] or located


def _find_root(source: MountSource, origin: SourceOrigin) -> str | None:
    path, suffix = origin.place.path, f"/{source.sub_path}" if source.sub_path else ""
    return (path.removesuffix(suffix) or "/") if path.endswith(suffix) else None


def list_share_obstacles(state: State, volume: Volume, node_id: str) -> Iterator[str]:
    """Yield the reasons why a local volume cannot become a directory of a node now."""
    name, stack, specs = strip_namespace(volume.name), volume.namespace, list_mounting_specs(state, volume.name)
    if (tenant := state.find_tenant(stack)) is not None and tenant.isolation_level == "hard":
        yield f"stack {stack} is in tenant {tenant.id}, whose isolation_level hard does not allow access to nodes"
    if is_managed(state, volume.name):
        yield _explain_managed_volume(name)
    if len(list_live_copies(state, volume.name)) > 1 or any(is_global(state, spec.name) for spec in specs):
        yield f"each node has its own data of volume {name}, so there is no single set of files to share"
    for each in dict.fromkeys(filter(None, (node_id, volume.node_id))):
        if is_node_lost_or_removed(state, each):
            yield f"node {each} is not available: try again when it is back"
    copy = find_live_copy(state, volume.name, volume.node_id)
    if copy is not None and copy.status == "missing":
        argument = format_for_command(volume.name, stack)
        yield f"the data of volume {name} is missing: `hivemind volume info {argument}` shows how to recover it"
    for schedule in state.list_backup_schedules(volume.name):
        yield (
            f"backup schedule {strip_namespace(schedule.name)} cannot read a folder: remove it with"
            f" `hivemind volume backup-schedule rm {format_for_command(schedule.name, stack)}`, and try again"
        )
    for task in list_tasks_using_volume(state, volume.name):
        if task.run and task.node_id is not None:
            yield f"volume {name} is used by run {task.run}: wait for it to finish, and try again"
    if specs and node_id in state.nodes and not state.nodes[node_id].schedulable:
        yield f"node {node_id} accepts no new containers: run `hivemind node activate {node_id}`, and try again"
    for spec in specs if node_id in state.nodes else ():
        yield from _list_ties_to_other_nodes(state, volume, spec, node_id)


def _list_ties_to_other_nodes(state: State, volume: Volume, spec: WorkloadSpec, node_id: str) -> Iterator[str]:
    stack = volume.namespace
    needs = f"{strip_namespace(spec.name)} would have to run on node {node_id}, which has the folder, but"
    if not may_run_on(state, spec, state.nodes[node_id]):
        yield f"{needs} its placement constraints exclude that node: change them, and try again"
    others = {each.name: each for each in list_bound_volumes(state, spec) if each.name != volume.name}
    elsewhere = {
        f"volume {strip_namespace(key)}": format_for_command(key, stack).replace(" -n ", f" {node_id} -n ")
        for key, each in others.items()
        if each.type == "local" and each.node_id != node_id
    }
    if elsewhere:
        moves = ", ".join(f"`hivemind volume move {rest}`" for rest in elsewhere.values())
        yield (
            f"{needs} another node has its {' and '.join(elsewhere)}. Run `hivemind stack stop {stack}`, {moves},"
            f" `hivemind volume share {format_for_command(volume.name, stack)}` and `hivemind stack start {stack}`"
        )
    for path in map_data_paths(state, spec):
        if (home := find_home_node(state, path, spec.name)) not in (None, node_id):
            yield (
                f"{needs} its host path {path} is on node {home}: copy the project to that node, deploy it from there,"
                f" and try again with `--node {home}`"
            )


def plan_backup_settings(state: State, volume: Volume, folder: SharedFolder) -> StackBackupSettings | None:
    """Return the stack's backup settings with the folder in place of the volume, or None if it cannot be included.

    A directory of which only parts are mounted is left out, because backups would expose its other files.
    """
    settings, name = get_stack_backup_state(state, volume.namespace).settings, strip_namespace(volume.name)
    if is_excluded(state, volume) or any(is_within(folder.path, each) for each in settings.included_host_paths):
        return settings
    include = (*(settings.include or ()), folder.path)
    if folder.parts != ("",) or any(list_host_path_problems(include)):
        return None
    patterns = (f"{folder.path}:{each}" for each in list_exclusion_patterns(settings.exclude, name))
    others = (each for each in settings.exclude if not each.startswith(f"{name}:"))
    return replace(settings, include=include, exclude=(*others, *patterns))


def list_share_losses(state: State, volume: Volume, folder: SharedFolder) -> Iterator[str]:
    """Yield the protections that end when the folder replaces the volume."""
    if any(each.is_unprivileged for each in folder.origins):
        yield (
            f"a user without access to nodes has named that folder, and stack {folder.stack} could then change all of"
            f" {', '.join(folder.mounted_paths)}"
        )
    policy, group = find_replication_policy(state, volume.name), find_volume_group(state, volume.name)
    if policy.copies > 1 or (group is not None and group.mirrors):
        yield f"replication ends, so its services no longer fail over when node {folder.node_id} is lost"
    if volume.size is not None:
        yield f"its size limit of {volume.size} ends"
    if state.backup_policy is None:
        return
    settings = plan_backup_settings(state, volume, folder)
    if settings is None:
        yield (
            f"the stack's backups no longer contain it, unless you include all of {folder.path} with"
            f" `hivemind backup set {folder.stack} --include {folder.path}`"
        )
    elif settings.from_file and settings != get_stack_backup_state(state, folder.stack).settings:
        yield (
            f"the next deploy removes it from the stack's backups, unless you add {folder.path} to"
            " x-hivemind.backup.include in the compose file"
        )


def list_paths_written_in_place(state: State, node_id: str) -> set[str]:
    """Return the host paths that hold written data of a stack on a node, also while that stack is stopped."""
    paths = {home.path for home in state.host_path_homes.values() if node_id in home.node_ids}
    for key in state.find(secondary_indexes.VOLUMES_BY_PATH, *state.list_terms(secondary_indexes.VOLUMES_BY_PATH)):
        volume = state.volumes[key]
        if volume.node_id == node_id and volume.path:
            written = (each for each in list_current_sources(volume) if each.is_written)
            paths.update(join_sub_paths(volume.path, each.sub_path) for each in written)
    return paths


def find_share_in_progress(state: State, volume: Volume) -> Operation | None:
    """Return the operation that keeps the volume's containers stopped, or None."""
    rows = (row for row in list_operations(state, volume.namespace) if row.holds_tasks and row.volume == volume.name)
    return next((row for row in rows if not row.is_waiting and is_alive(state, row)), None)


def find_share_holding_task(state: State, task: Task) -> Operation | None:
    """Return the operation that a pending task must wait for, because its writes would miss the copy."""
    mounts = state.resolve_task_spec(task).all_volume_mounts if state.operations else ()
    volumes = (state.volumes[each.name] for each in mounts if each.name in state.volumes)
    return next(filter(None, (find_share_in_progress(state, each) for each in volumes)), None)


def list_placed_users(state: State, volume: str) -> list[Task]:
    """Return the tasks that mount a volume and may have a container."""
    return [task for task in list_tasks_using_volume(state, volume) if task.node_id is not None]

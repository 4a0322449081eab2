"""Decides which newly mounted volumes are filled with the files of the replica being replaced.

A new mount would otherwise hide the files that the container had at that path; such a mount is called "covering". Only
mounts that a user added to a stack's service are filled. Mounts declared in the stack's files behave as in Docker.
Files that cannot go into the volume are saved as a kept (retained) copy of it. See model/data_transfer.py.
"""

from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.data_transfer import DataTransfer
from consensus.model.database_data_paths import is_within
from consensus.model.mounts import VolumeMount, mount_paths, normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.stack_rendering import StoredSource
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.queries.apps.dependencies import is_migration
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.queries.volumes.volume_groups import can_have_pool
from consensus.store.state import State


def find_stored_source(state: State, stack: str) -> StoredSource | None:
    row = state.stack_states.get(stack)
    return None if row is None or row.rendering is None else row.rendering.source


def keeps_site_files(state: State, stack: str) -> bool:
    """Return whether the stack is a generated PHP site, whose files outside volumes only a user may give up."""
    source = find_stored_source(state, stack)
    return source is not None and source.is_php_site and stack not in state.previews


def is_site_service(state: State, app: App) -> bool:
    """Return whether a new replica of the app would lack files that the old one has written, and that count as data."""
    spec = app.spec
    is_of_site = STACK_LABEL in spec.labels and keeps_site_files(state, spec.namespace)
    return is_of_site and spec.database is None and not is_migration(state, app)


def list_sites_on_node(state: State, node_id: str) -> list[str]:
    """Return the stacks that have a replica of a site's service on the node."""
    apps = (state.apps.get(task.app) for task in state.list_node_tasks(node_id) if not task.run)
    return sorted({app.spec.namespace for app in apps if app is not None and is_site_service(state, app)})


def list_mounts_not_in_stack_files(source: StoredSource | None, spec: AppSpec) -> list[VolumeMount]:
    """Return the service's writable whole-volume mounts that are not declared in the stack's `source`."""
    if source is None or STACK_LABEL not in spec.labels:
        return []
    base = source.apps.get(strip_namespace(spec.name)) or source.jobs.get(strip_namespace(spec.name))
    declared = {
        (strip_namespace(each.name), normalize_path(each.mount_path)) for each in (() if base is None else base.volumes)
    }
    return [
        each
        for each in _list_writable_volume_mounts(spec)
        if (strip_namespace(each.name), normalize_path(each.mount_path)) not in declared
    ]


def list_mounts_hiding_files(source: StoredSource | None, before: AppSpec, after: AppSpec) -> list[VolumeMount]:
    """Return the added mounts of `after` that would hide files in the container or an anonymous volume of `before`."""
    return _select_mounts_hiding_files(before, list_mounts_not_in_stack_files(source, after))


def list_readded_mounts(state: State, before: AppSpec, after: AppSpec) -> list[VolumeMount]:
    """Return the re-added mounts of previously used volumes that would hide files, as after a rollback."""
    if STACK_LABEL not in after.labels:
        return []
    had = {each.name for each in _list_writable_volume_mounts(before)}
    whole = [each for each in _list_writable_volume_mounts(after) if each.name not in had]
    used = [each for each in whole if (volume := state.volumes.get(each.name)) is not None and volume.node_id]
    return _select_mounts_hiding_files(before, used)


def _list_writable_volume_mounts(spec: AppSpec) -> list[VolumeMount]:
    return [each for each in spec.volumes if not each.read_only and each.sub_path is None]


def _select_mounts_hiding_files(before: AppSpec, mounts: list[VolumeMount]) -> list[VolumeMount]:
    mounted = list_mounted_paths(before) if mounts else []
    return [mount for mount in mounts if not any(is_within(mount.mount_path, path) for path in mounted)]


def list_mounted_paths(spec: AppSpec) -> list[str]:
    """Return the paths of all mounts of the main container, except for anonymous volumes."""
    paths = [path for field, path in mount_paths(spec) if not field.startswith("anonymous_volumes")]
    return sorted({*map(normalize_path, paths), *list_file_mount_paths(spec)})


def list_file_mount_paths(spec: AppSpec) -> list[str]:
    """Return the paths of the main container's secrets and config files."""
    paths = [each.path("secret") for each in spec.secrets if each.env is None]
    paths += (each.path("config") for each in spec.configs if each.env is None)
    return list(map(normalize_path, paths))


def list_replicas_with_containers(state: State, app: App) -> list[Task]:
    tasks = (task for task in state.list_app_tasks(app.name) if task.wanted and not task.run)
    return [task for task in tasks if task.node_id is not None and task.status.engine_id is not None]


def has_several_replicas(app: App) -> bool:
    return app.spec.replicas > 1 or app.spec.is_global


def explain_unsavable_files(state: State, task: Task, mount: VolumeMount) -> str:
    """Return why the replica's files that a new mount would hide cannot be saved at all, or "" if they can."""
    node = state.nodes.get(task.node_id or "")
    if node is None or is_node_lost_or_removed(state, node.id):
        return "its container is not reachable"
    if node.facts.engine == "process":
        return "the process engine cannot read a stopped container"
    if mount.no_copy or mount.per_replica:
        return f"the mount has {'no_copy' if mount.no_copy else 'per_replica'}"
    volume = _find_volume(state, task, mount)
    if volume is not None and (volume.type != "local" or volume.snapshot):
        return f"volume {strip_namespace(mount.name)} is not a writable local volume"
    return ""


def explain_unfillable_volume(state: State, app: App, spec: AppSpec, mount: VolumeMount) -> str:
    """Return why the files that a new mount would hide cannot be copied into its volume, or "" if they can.

    Such files are saved as a separate retained copy instead.
    """
    task, *others = list_replicas_with_containers(state, app)
    name, volume, node_id = strip_namespace(mount.name), _find_volume(state, task, mount), task.node_id or ""
    if has_several_replicas(app):
        return "each of its replicas has files of its own"
    if others:
        return "its container is being replaced already"
    if sum(each.name == mount.name for each in spec.volumes) > 1:
        return f"volume {name} is mounted twice"
    if volume is None:
        return ""
    if volume.node_id is None:
        policy = state.volume_policies.get(volume.name)
        needs_pool = policy is not None and policy.needs_storage_pool and not can_have_pool(state, node_id)
        return f"volume {name} needs a storage pool, which node {node_id} lacks" if needs_pool else ""
    users = (
        each
        for each in state.list_tasks_mounting_volume(volume.name)
        if each.wanted and not each.is_finished_job_attempt
    )
    if any(each.node_id is not None for each in users) or find_pending_transfer(state, volume.name) is not None:
        return f"volume {name} is in use"
    copy, earlier = find_live_copy(state, volume.name, node_id), state.data_transfers.get(task.id)
    lines = [each.line for each in (() if earlier is None else earlier.paths) if each.volume == volume.name]
    is_new = volume.node_id == node_id and copy is not None and (copy.status == "new" or copy.line in lines)
    return "" if is_new else f"volume {name} has data of its own"


def _find_volume(state: State, task: Task, mount: VolumeMount) -> Volume | None:
    stack = state.specs[task.app, task.revision].namespace
    volume: Volume | None = find_row_by_name(state, "volumes", stack, strip_namespace(mount.name))
    return volume


def find_pending_transfer(state: State, volume: str) -> DataTransfer | None:
    """Return the pending transfer that will fill the volume, or None."""
    return next(
        (row for row in state.data_transfers.values() if row.status == "pending" and row.fills_volume(volume)), None
    )


def is_transferring_task_files(state: State, task: Task) -> bool:
    """Return whether the task's node is stopping the replica, or copying its files."""
    row = state.data_transfers.get(task.id)
    return (
        row is not None
        and row.status == "pending"
        and not task.wanted
        and not is_node_lost_or_removed(state, row.node_id)
    )

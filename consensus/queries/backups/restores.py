"""Queries about stack restores: which containers they keep stopped, and what they replace.

A restore fetches the data, stops the stack, and then replaces its volumes and specs in one step, the "swap".
"""

import math
from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from consensus.model.app_spec import HOOK_LABEL, RELEASE_LABEL, STACK_LABEL
from consensus.model.backup_selection import paths_overlap
from consensus.model.cluster_image import ClusterImage, ImageVersion
from consensus.model.moment import Moment
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.recovery_point import RecoveryPoint
from consensus.model.restore import Restore, VolumeRestore, make_restore_id
from consensus.model.stack_deploy import StackDeploy
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from consensus.store.tables import list_keys

_TRIAL_S = 86400.0


def find_newest_restore(state: State, stack: str) -> Restore | None:
    rows = state.list_restores(stack) if state.restores else []
    return rows[-1] if rows else None


def find_restore_in_progress(state: State, stack: str) -> Restore | None:
    row = find_newest_restore(state, stack)
    return None if row is None or row.status.is_final else row


def list_restores_in_progress(state: State) -> list[Restore]:
    return [state.restores[key] for key in state.find(secondary_indexes.RESTORES_BY_TRAIT, "open")]


def explain_stop_by_restore(state: State, stack: str) -> str:
    """Return an error message if a restore is keeping the stack stopped, otherwise ""."""
    row = find_newest_restore(state, stack)
    if row is None or not row.blocks_containers:
        return ""
    if not row.status.is_final:
        return f"stack {stack!r} is being restored: wait for that, or cancel it with `hivemind backup undo {stack}`"
    if row.fallback is not None:
        return (
            f"stack {stack!r} stays stopped, because its newest recovery point is damaged: run"
            f" `hivemind {' '.join(row.fallback.make_restore_command())}`, or give up the restore with"
            f" `hivemind backup undo {stack}`"
        )
    if row.has_only_data:
        return (
            f"stack {stack!r} is partly stopped, because its data is incomplete: run `hivemind stack recover {stack}`,"
            f" or give up the restore with `hivemind backup undo {stack}`"
        )
    return (
        f"stack {stack!r} stays stopped, because its data is incomplete: run `hivemind backup restore {stack}`, or"
        f" give up the restore with `hivemind backup undo {stack}`"
    )


def list_incomplete_data(row: Restore) -> list[str]:
    """Return the volumes and host paths that a restore has swapped in, but not filled."""
    if not row.is_swapped:
        return list_replaced_data(row)
    names = [each.name for each in row.volumes if each.awaits_dump_load]
    return [*names, *(each.path for each in row.paths if not each.is_applied)]


def find_discarding_restore(
    state: State, stack: str, name: str, data: Moment, point_indexes: Mapping[str, int]
) -> Restore | None:
    """Return the restore that has discarded what a volume or host path contained at the moment `data`, if any.

    `point_indexes` has the known log indexes of recovery points, by id.
    """
    until = Moment(math.inf)
    for row in reversed(state.list_restores(stack)):
        volume = row.find_volume(name)
        restored = volume or next((each for each in row.paths if each.path == name and each.is_applied), None)
        # A later restore of older data, such as an undo, cancels this one.
        if restored is None or not row.is_swapped or not until.is_after(row.swap):
            continue
        source = row.get_source(restored.backup)
        undone = state.restores.get(make_restore_id(stack, source.undoes))
        until = Moment(source.at_s, point_indexes.get(source.point, 0)) if undone is None else undone.swap
        if volume is not None and volume.until_s > source.at_s:
            until = Moment(volume.until_s)
        if data.is_after(until) and not data.is_after(row.swap):
            return row
    return None


def list_replaced_data(row: Restore) -> list[str]:
    return [*(each.name for each in row.volumes), *(each.path for each in row.paths)]


def list_data_users(state: State, stack: str, names: Collection[str]) -> list[WorkloadSpec]:
    """Return the apps and jobs that mount any of these volumes and host paths. Volume names have no namespace."""
    paths = [name for name in names if name.startswith("/")]
    volumes = [find_volume_key(state, stack, name) for name in names if name not in paths]
    rows = (state.volumes[key] for key in list_keys(state, "volumes", stack) if paths)
    volumes += (each.name for each in rows if each.type == "hostpath" and _overlaps_any(each.path or "", paths))
    owners = set(state.find(secondary_indexes.APP_VOLUMES_BY_VOLUME, *volumes))
    owners.update(task.app for volume in volumes for task in state.list_tasks_mounting_volume(volume))
    return [
        spec
        for spec in list_workloads(state, stack)
        if spec.name in owners
        or any(_overlaps_any(path, paths) for path in spec.host_paths)
        or any(mount.may_refer_to(volume) for mount in spec.all_volume_mounts for volume in volumes)
    ]


def _overlaps_any(path: str, paths: Collection[str]) -> bool:
    return any(paths_overlap(normalize_path(path), each) for each in paths)


def _list_workloads_unaffected_by_data(state: State, row: Restore) -> tuple[str, ...]:
    """Return the apps and jobs that neither use the replaced data nor depend on an app that does.

    Dependents restart, because they may have cached old rows, and because a migration must bring the schema up to date.
    """
    specs = [
        getattr(state, table)[key].spec for table in ("apps", "jobs") for key in list_keys(state, table, row.stack)
    ]
    affected = {spec.name for spec in list_data_users(state, row.stack, list_replaced_data(row))}
    while new := {spec.name for spec in specs if any(each.app in affected for each in spec.depends_on)} - affected:
        affected |= new
    spared = (spec for spec in specs if spec.name not in affected or is_completed_standalone_app(state, spec))
    return tuple(strip_namespace(spec.name) for spec in spared)


def was_restored_while_queued(state: State, deploy: StackDeploy) -> bool:
    """Return whether a restore replaced the stack while the deploy was waiting for that restore."""
    row = state.restores.get(make_restore_id(deploy.stack, deploy.follows_restore))
    return row is not None and row.is_swapped and not deploy.creation.is_after(row.swap)


def is_held(state: State, spec: WorkloadSpec) -> bool:
    """Return whether a restore currently prevents the containers of `spec` from running."""
    row = find_newest_restore(state, spec.namespace)
    return row is not None and row.holds(strip_namespace(spec.name))


def is_task_blocked_by_restore(state: State, task: Task) -> bool:
    return bool(state.restores) and is_held(state, state.specs[task.app, task.revision])


def is_paused_by_restore(state: State, spec: WorkloadSpec) -> bool:
    """Return whether a restore currently blocks an app's domains, or prevents a job's runs from starting."""
    row = find_newest_restore(state, spec.namespace)
    return row is not None and row.closes_domains and strip_namespace(spec.name) not in row.spared


def is_swapping_in_restored_data(state: State, stack: str) -> bool:
    row = find_newest_restore(state, stack)
    return row is not None and row.is_swapping


def find_volume_key(state: State, stack: str, name: str) -> str:
    """Return the row key that a volume has, or will have once it is created."""
    return find_or_make_row_key(make_namespace_lookup(state, "volumes"), stack, name)


def find_volume(state: State, stack: str, name: str) -> Volume | None:
    return state.volumes.get(find_volume_key(state, stack, name))


def has_data(state: State, volume: Volume | None) -> bool:
    """Return whether the volume has data on a reachable node."""
    copy = None if volume is None else find_live_copy(state, volume.name, volume.node_id)
    return copy is not None and copy.status == "present" and not is_node_lost_or_removed(state, copy.node_id)


def list_workloads(state: State, stack: str) -> Iterator[WorkloadSpec]:
    for table in ("apps", "jobs"):
        yield from (getattr(state, table)[key].spec for key in list_keys(state, table, stack))


def list_workloads_to_delete(state: State, row: Restore) -> list[str]:
    """Return the apps and jobs that the restore deletes: those added to its stack or Helm releases since the backup."""
    if row.contents is None:
        return []
    wanted = row.contents.objects
    owners = {(label, spec.labels.get(label)) for spec in wanted.workloads for label in (STACK_LABEL, RELEASE_LABEL)}
    return [
        name
        for spec in list_workloads(state, row.stack)
        if (name := strip_namespace(spec.name)) not in wanted.apps
        and name not in wanted.jobs
        and HOOK_LABEL not in spec.labels
        if name in row.removes or not owners.isdisjoint(spec.labels.items())
    ]


def list_untouched_workloads(state: State, row: Restore) -> tuple[str, ...]:
    """Return the apps and jobs of the namespace whose specs and data the restore does not replace."""
    if row.has_only_data:
        return _list_workloads_unaffected_by_data(state, row)
    if row.contents is None:
        return tuple(
            strip_namespace(spec.name)
            for spec in list_workloads(state, row.stack)
            if is_completed_standalone_app(state, spec)
        )
    wanted, volumes = row.contents.objects, [find_volume_key(state, row.stack, each.name) for each in row.volumes]
    touched = {*wanted.apps, *wanted.jobs, *list_workloads_to_delete(state, row)}
    touched.update(strip_namespace(task.app) for volume in volumes for task in state.list_tasks_mounting_volume(volume))

    def is_spared(spec: WorkloadSpec) -> bool:
        mounts = any(mount.may_refer_to(volume) for mount in spec.all_volume_mounts for volume in volumes)
        mounts |= any(paths_overlap(normalize_path(path), each.path) for path in spec.host_paths for each in row.paths)
        return is_completed_standalone_app(state, spec) or not (mounts or strip_namespace(spec.name) in touched)

    return tuple(strip_namespace(spec.name) for spec in list_workloads(state, row.stack) if is_spared(spec))


def is_completed_standalone_app(state: State, spec: WorkloadSpec) -> bool:
    """Return whether a standalone app has run to completion. A restore must not run its command again."""
    if STACK_LABEL in spec.labels or spec.name not in state.apps or spec.name in state.specs_by_awaited_app:
        return False
    tasks = state.list_app_tasks(spec.name)
    return bool(tasks) and all(task.has_completed for task in tasks)


def list_tasks_to_stop(state: State, row: Restore) -> list[Task]:
    """Return the tasks that must end before the restore replaces the stack's volumes and specs."""
    owners = {spec.name for spec in list_workloads(state, row.stack) if strip_namespace(spec.name) not in row.spared}
    if row.contents is not None:
        # An app that was just deleted, and that the restore creates again, may still have containers.
        wanted = {spec.name for spec in row.contents.objects.workloads}.difference(row.spared)
        owners.update(
            key
            for key, _ in state.find(secondary_indexes.IN_NAMESPACE["specs"], row.stack)
            if strip_namespace(key) in wanted
        )
    tasks = {task.id: task for owner in owners for task in state.list_app_tasks(owner)}
    for each in row.volumes:
        users = state.list_tasks_mounting_volume(find_volume_key(state, row.stack, each.name))
        tasks |= {task.id: task for task in users if not task.has_completed}
    return [task for _, task in sorted(tasks.items()) if not task.is_finished_job_attempt]


def list_running_tasks(state: State, row: Restore) -> list[Task]:
    """Return the tasks that must end before the swap and may still be writing.

    Tasks on lost nodes are ignored, because those nodes hold only data that the swap replaces.
    """
    return [
        task
        for task in list_tasks_to_stop(state, row)
        if task.node_id and not is_node_lost_or_removed(state, task.node_id)
    ]


def would_interrupt_serving(state: State, row: Restore) -> bool:
    """Return whether a restore that has not yet stopped the stack would interrupt a serving replica."""
    return any(map(state.serves, list_tasks_to_stop(state, replace(row, spared=list_untouched_workloads(state, row)))))


def format_digest_reference(image: ClusterImage, version: ImageVersion) -> str:
    return f"{image.name.removesuffix(':')}@{version.digest}"


def map_missing_images(state: State, row: Restore) -> dict[str, ImageVersion]:
    """Return the images that the restore needs and the namespace lacks, keyed by digest-pinned name."""
    images = () if row.contents is None else row.contents.objects.images
    wanted = {format_digest_reference(image, version): version for image in images for version in image.versions}
    return {name: version for name, version in wanted.items() if state.find_registry_image(name, row.stack) is None}


def list_retained_digests(state: State, stack: str) -> Iterator[str]:
    """Yield the digests of the images that a restore or its undo will need."""
    for row in state.list_restores(stack):
        for contents in filter(None, (row.contents, row.previous)):
            yield from (version.digest for image in contents.objects.images for version in image.versions)


def make_volume_restores_from_point(point: RecoveryPoint, *, replays_wal: bool = False) -> tuple[VolumeRestore, ...]:
    return tuple(
        VolumeRestore(
            name=entry.name,
            source="dump" if entry.dump else "archive",
            size_bytes=entry.data.size_bytes,
            app=entry.app,
            replays_wal=replays_wal and bool(entry.app) and not entry.dump,
        )
        for entry in point.volumes
        if not entry.host_path
    )


def may_prune_recovery_points(state: State, stack: str, now_s: float) -> bool:
    """Return whether the stack's recovery points may be pruned.

    Pruning is forbidden while a restore is reading a recovery point, and for a day after a restore, because a user may
    be trying several points in turn.
    """
    if any(row.source.stack == stack and row.points for row in list_restores_in_progress(state)):
        return False
    return not any(row.points and abs(now_s - row.created_at_s) < _TRIAL_S for row in state.list_restores(stack))

"""Queries for the cluster's backup policy: what it covers, when each stack is due, and what has no backup."""

import math
from collections.abc import Iterator

from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.backup_policy import OFF, LostBackup, PointResult, StackBackup
from consensus.model.backup_selection import list_exclusion_patterns
from consensus.model.cron_schedule import next_due_s
from consensus.model.image_pin import iter_pinned_images
from consensus.model.job import Job
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.queries.backups.host_path_backups import (
    describe_unavailable_node,
    locate_included_host_paths,
    map_host_paths_to_nodes,
)
from consensus.queries.backups.restores import find_newest_restore, list_restores_in_progress
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys

NO_POLICY = "backups are not set up: an admin can run `hivemind backup init LOCATION --passphrase-file FILE`"
APPEND_ONLY = (
    "the S3 key cannot delete, so the cluster deletes no backups: run `hivemind backup prune` regularly on another"
    " machine, with a key that can"
)
REPLACE_REPOSITORY = (
    "create a new S3 key, run `hivemind backup init` with it, a new prefix or directory and a new passphrase, and"
    " revoke the old S3 key"
)
PENDING, LOST = "no backup has succeeded yet", "the last backup cannot be restored"
FIRST_DELAY_S = 300.0
"""The delay before the first backup of a new stack or volume, which gives applications time to initialize."""
_RETRY_FIRST_S = 60.0
_RETRY_MAX_S = 3600.0
_CLOCK_SLACK_S = 60.0
_CONTENT_TABLES = ("apps", "jobs", "volumes")
_SYSTEM_PATHS = ("/dev/", "/proc/", "/sys/", "/run/", "/var/run/", "/tmp/", "/etc/localtime/", "/etc/timezone/")


def get_stack_backup_state(state: State, stack: str) -> StackBackup:
    return state.stack_backups.get(stack) or StackBackup(stack=stack)


def is_covered_by_policy(state: State, stack: str) -> bool:
    """Return whether the policy backs up the namespace: it exists, and is not a preview or a clone."""
    if stack in state.previews or stack in state.clones:
        return False
    return any(state.get_indexed_keys(secondary_indexes.IN_NAMESPACE[table], stack) for table in _CONTENT_TABLES)


def list_stacks_covered_by_policy(state: State) -> list[str]:
    names = {name for table in _CONTENT_TABLES for name in state.list_terms(secondary_indexes.IN_NAMESPACE[table])}
    return sorted(name for name in names if is_covered_by_policy(state, name))


def list_workloads(state: State, stack: str) -> list[App | Job]:
    return [getattr(state, table)[key] for table in ("apps", "jobs") for key in list_keys(state, table, stack)]


def is_excluded(state: State, volume: Volume) -> bool:
    return strip_namespace(volume.name) in get_stack_backup_state(state, volume.namespace).settings.exclude


def is_managed(state: State, volume: str) -> bool:
    """Return whether a managed database has its files in the volume."""
    return bool(state.get_indexed_keys(secondary_indexes.DATABASES_BY_VOLUME, volume))


def list_exclude_patterns(state: State, volume: Volume) -> tuple[str, ...]:
    """Return the patterns of files in a volume that backups exclude. Nothing is excluded for a managed database."""
    patterns = list_exclusion_patterns(
        get_stack_backup_state(state, volume.namespace).settings.exclude, strip_namespace(volume.name)
    )
    return () if not patterns or is_managed(state, volume.name) else patterns


def list_data_volumes(state: State, stack: str) -> list[Volume]:
    """Return the volumes of any type that may hold data which needs a backup."""
    volumes = (state.volumes[key] for key in list_keys(state, "volumes", stack))
    return [each for each in volumes if each.is_writable_by_several and not is_excluded(state, each)]


def list_volumes_to_back_up(state: State, stack: str) -> list[Volume]:
    """Return the volumes whose data a recovery point must contain."""
    return [each for each in list_data_volumes(state, stack) if each.type == "local" and _has_data(state, each)]


def _has_data(state: State, volume: Volume) -> bool:
    copy = find_live_copy(state, volume.name, volume.node_id)
    return volume.node_id is not None and (copy is None or copy.status != "new")


def find_last_backup_of_volume(state: State, volume: Volume) -> PointResult | None:
    """Return the stack's last good backup if it contains this volume, otherwise None.

    A backup of an earlier volume with the same name does not count.
    """
    good = get_stack_backup_state(state, volume.namespace).last_good
    if good is None or strip_namespace(volume.name) not in good.report.volumes:
        return None
    if volume.created_index and good.ended_index:
        return good if good.ended_index >= volume.created_index else None
    return good if good.ended_at_s >= volume.created_at_s or volume.created_at_s in good.postdated_s else None


def find_expected_backup(row: StackBackup) -> PointResult | None:
    """Return the last good backup that the repository should contain, even if it is currently marked as lost."""
    return row.last_good if row.lost is None else row.lost.result


def apply_existence_check(row: StackBackup, point: str, problem: str) -> StackBackup:
    """Return the row updated with the result of checking that `point` exists. `problem` is "" if it was found."""
    if (good := find_expected_backup(row)) is None or good.point != point:
        return row
    if problem:
        return replace(row, last_good=None, lost=LostBackup(good, problem))
    return replace(row, last_good=good, lost=None)


def describe_lost_backup(row: StackBackup) -> str:
    if row.lost is None:
        return ""
    return (
        f"the last backup of stack {row.stack} cannot be restored: {row.lost.reason}. `hivemind backup ls {row.stack}`"
        f" lists the remaining ones, and `hivemind backup run {row.stack}` makes a new one"
    )


def has_backup(state: State, volume: Volume) -> bool:
    """Return whether the volume has been backed up, by the policy or by its own schedule."""
    schedules = state.list_backup_schedules(volume.name)
    return find_last_backup_of_volume(state, volume) is not None or any(each.last_good for each in schedules)


def get_schedule(state: State, stack: str) -> str:
    policy = state.backup_policy
    return OFF if policy is None else get_stack_backup_state(state, stack).settings.schedule or policy.settings.schedule


def archives_wal(state: State, volume: str) -> bool:
    """Return whether a managed database on this volume sends its WAL to the repository."""
    row = state.volumes.get(volume)
    if row is None or explain_suspended_backups(state) or get_schedule(state, row.namespace) == OFF:
        return False
    return is_covered_by_policy(state, row.namespace) and not is_excluded(state, row) and is_in_pool(state, volume)


def is_removed(state: State, stack: str) -> bool:
    """Return whether only the volumes of a stack are left.

    Such a stack gets no new backups, because backups without its apps would displace the older ones from which the
    stack can be started again.
    """
    row = get_stack_backup_state(state, stack)
    had_workloads = any(each is not None and each.report.has_workloads for each in (row.last, row.last_good))
    return had_workloads and not list_workloads(state, stack)


def compute_next_backup_s(state: State, stack: str, now_s: float) -> float:
    """Return the Unix time of the stack's next automatic backup, or infinity if there will be none."""
    policy, row, schedule = state.backup_policy, get_stack_backup_state(state, stack), get_schedule(state, stack)
    if policy is None or state.is_restore_rehearsal or schedule == OFF or is_removed(state, stack):
        return math.inf
    volumes, last = list_volumes_to_back_up(state, stack), row.last
    if last is None:
        created = [*(each.created_at_s for each in volumes), *(w.created_at_s for w in list_workloads(state, stack))]
        first_s = max(policy.created_at_s, min(created, default=math.inf) + FIRST_DELAY_S)
        # A clock may have been ahead when the policy or the stack was created.
        return now_s if now_s + FIRST_DELAY_S + _CLOCK_SLACK_S < first_s < math.inf else first_s
    if last.ended_at_s > now_s + _CLOCK_SLACK_S:
        return now_s  # A clock was ahead. Waiting for that time could take years.
    scheduled_s = next_due_s(schedule, policy.settings.time_zone, last.ended_at_s)
    if not last.report.is_stored:
        return min(scheduled_s, last.ended_at_s + min(_RETRY_MAX_S, _RETRY_FIRST_S * 2.0 ** min(row.failures - 1, 10)))
    if row.lost is not None and not row.failures:
        return min(scheduled_s, last.ended_at_s + FIRST_DELAY_S)
    changes = [
        each.created_at_s for each in volumes if not row.failures and find_last_backup_of_volume(state, each) is None
    ]
    # A restore replays the newest WAL, which needs the code and secrets of the newest deploy.
    # Likewise, if the cluster is lost, a stack without data should come back with its newest deploy.
    needs_code = list_keys(state, "databases", stack) or (not volumes and _has_images_not_backed_up(state, stack, last))
    deploy = find_newest_deploy(state, stack) if needs_code else None
    if deploy is not None and deploy.finished_at_s is not None and deploy.end.is_after(last.start):
        changes.append(deploy.finished_at_s)
    # Otherwise the newest recovery point would still contain the data that a restore has replaced.
    restore = find_newest_restore(state, stack)
    if restore is not None and restore.swapped_at_s is not None and restore.swap.is_after(last.start):
        changes.append(restore.swapped_at_s)
    return min([scheduled_s, *(max(at_s, last.ended_at_s) + FIRST_DELAY_S for at_s in changes)])


def _has_images_not_backed_up(state: State, stack: str, last: PointResult) -> bool:
    specs = (row.spec for row in list_workloads(state, stack)) if last.report.images else ()
    new = {image for spec in specs for image in iter_pinned_images(spec)}.difference(last.report.images)
    return any(state.find_registry_image(image, stack) is None for image in new)


def explain_suspended_backups(state: State) -> str:
    """Return why the cluster makes no backups at all, or "" if it does."""
    if state.is_restore_rehearsal:
        return "this cluster is a rehearsal of a restore, so it never writes to the repository"
    return NO_POLICY if state.backup_policy is None else ""


def explain_exposed_repository(state: State) -> str:
    """Return why the cluster's keys must not be uploaded to the backup repository, or "" if they may be."""
    if (policy := state.backup_policy) is None or not policy.exposed_to:
        return ""
    return (
        f"the cluster state is not backed up, because the locked-out node {policy.exposed_to} can decrypt the backup"
        f" repository: {REPLACE_REPOSITORY}"
    )


def list_points_being_restored(state: State) -> set[str]:
    return {point for row in list_restores_in_progress(state) for point in row.points}


def explain_unreadable_volume(state: State, volume: Volume) -> str:
    """Return why a volume that backups must contain cannot be read now, or "" if it can."""
    copy = find_live_copy(state, volume.name, volume.node_id)
    if copy is not None and copy.status == "missing":
        return f"the data of volume {strip_namespace(volume.name)} is missing on node {volume.node_id}"
    if is_node_lost_or_removed(state, volume.node_id or ""):
        return f"node {volume.node_id} of volume {strip_namespace(volume.name)} is not available"
    return ""


def list_data_not_backed_up(state: State, stack: str, *, read_only: bool = False) -> Iterator[tuple[str, str]]:
    """Yield (name, reason) for the stack's data that backups never contain, except data that a user excluded.

    With `read_only`, also yield the host paths that the stack only reads, since a new server would lack them too.
    """
    settings = get_stack_backup_state(state, stack).settings
    advice = f"an admin can add host paths with `hivemind backup set {stack} --include PATH`"
    mounted = {mount.name for row in list_workloads(state, stack) for mount in row.spec.all_volume_mounts}
    for volume in list_data_volumes(state, stack):
        if volume.type == "hostpath":
            # The volume of a project's folder outlives its mount, as after the folder was moved.
            is_left = volume.sources and volume.name not in mounted
            if not is_left and normalize_path(volume.path or "") not in settings.included_host_paths:
                yield strip_namespace(volume.name), f"it is the host path {volume.path}; {advice}"
        elif volume.type != "local":
            yield strip_namespace(volume.name), f"volumes of type {volume.type} are not backed up"
        elif len(list_live_copies(state, volume.name)) > 1:
            yield (
                strip_namespace(volume.name),
                f"each node has its own data, and only node {volume.node_id} is backed up",
            )
    containers = (each for row in list_workloads(state, stack) for each in (row.spec, *row.spec.side_containers))
    paths = {bind.host_path for each in containers for bind in each.binds if read_only or not bind.read_only}
    for path in sorted(paths.difference(settings.exclude)):
        if not f"{path}/".startswith(_SYSTEM_PATHS) and normalize_path(path) not in settings.included_host_paths:
            yield path, advice
    for path, nodes in map_host_paths_to_nodes(state, stack).items() if settings.include else ():
        if path in settings.included_host_paths and len(nodes) > 1:
            yield path, "several nodes use it, and only one is backed up"


def map_data_without_good_backup(state: State, stack: str, now_s: float) -> dict[str, str]:
    """Map each volume and host path without a good backup, from the policy or its own schedule, to the reason."""
    row = get_stack_backup_state(state, stack)
    reason = "backups are off" if get_schedule(state, stack) == OFF else PENDING if row.lost is None else LOST
    missing = {
        strip_namespace(volume.name): PENDING
        if any(not each.spec.suspended for each in state.list_backup_schedules(volume.name))
        else reason
        for volume in list_volumes_to_back_up(state, stack)
        if not has_backup(state, volume)
    }
    homes, problems = locate_included_host_paths(state, row, now_s)
    saved = {} if row.last_good is None else row.last_good.report.host_paths
    missing |= {path: reason for path in homes if path not in saved}
    # Like a volume, a path keeps its backup when its node is lost.
    problems = {
        path: problem
        for path, problem in problems.items()
        if path not in saved or problem != describe_unavailable_node(saved[path])
    }
    return dict(list_data_not_backed_up(state, stack)) | missing | problems

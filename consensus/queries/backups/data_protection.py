"""Determines whether apps' node-local data is protected by replication, backups, both or neither."""

from collections.abc import Iterable
from typing import Literal

from consensus.model.app import App
from consensus.model.backup import BackupSchedule
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.queries.backups.stack_backups import has_backup
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store import secondary_indexes
from consensus.store.anonymous_volumes import list_anonymous_mounts
from consensus.store.state import State

Protection = Literal["stateless", "none", "backups", "copies", "copies_and_backups"]


def list_task_writable_local_volumes(state: State, task: Task) -> list[Volume]:
    """Return the node-local volumes that the task writes to, including anonymous ones."""
    mounts = (mount for mount in state.resolve_task_spec(task).all_volume_mounts if not mount.read_only)
    names = {mount.name for mount in mounts} | {mount.volume for mount in list_anonymous_mounts(state, task)}
    volumes = (state.volumes[name] for name in sorted(names) if name in state.volumes)
    return [volume for volume in volumes if volume.is_bound and not volume.snapshot]


def find_best_backup_schedule(state: State, volume: str) -> BackupSchedule | None:
    """Return the volume's backup schedule with the newest good backup, or else any that is not suspended."""
    schedules = (state.backup_schedules[key] for key in state.find(secondary_indexes.SCHEDULES_BY_VOLUME, volume))
    useful = [each for each in schedules if each.last_good is not None or not each.spec.suspended]
    return max(useful, key=lambda each: each.last_good.started_at_s if each.last_good else 0.0, default=None)


def compute_protection_level(state: State, apps: Iterable[App]) -> Protection:
    """Return the protection level that all of the apps' data has.

    A backup counts once it has been made, and a copy once it is complete.
    """
    names = {volume.name for app in apps for volume in list_app_writable_local_volumes(state, app)}
    if not names:
        return "stateless"
    groups = [find_volume_group(state, name) for name in names]
    copied = [group is not None and any(mirror.current for mirror in group.mirrors) for group in groups]
    backed_up = [has_backup(state, state.volumes[name]) for name in names]
    if all(copied):
        return "copies_and_backups" if all(backed_up) else "copies"
    return "backups" if all(map(any, zip(copied, backed_up, strict=True))) else "none"


def list_app_writable_local_volumes(state: State, app: App) -> list[Volume]:
    """Return the node-local volumes that the app writes to, even if it is stopped. May contain duplicates."""
    named = (state.volumes.get(mount.name) for mount in app.spec.all_volume_mounts if not mount.read_only)
    of_tasks = (
        volume for task in state.list_app_tasks(app.name) for volume in list_task_writable_local_volumes(state, task)
    )
    return [volume for volume in (*named, *of_tasks) if volume is not None and volume.is_bound and not volume.snapshot]

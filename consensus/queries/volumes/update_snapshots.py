"""Queries about the volume snapshots taken automatically before app updates.

See `consensus.model.pre_update_snapshot`.
"""

from consensus.model.pre_update_snapshot import UpdateSnapshot
from consensus.model.setting import read_settings_section
from consensus.model.task import Task
from consensus.model.volume_settings import VolumeSettings
from consensus.model.workload import WorkloadSpec
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.store.state import State


def get_snapshot_limit(state: State) -> int:
    """Return how many automatic snapshots a volume keeps for each app; 0 if none are taken."""
    return read_settings_section(state.settings, VolumeSettings).update_snapshots


def list_update_snapshots(state: State, volume: str) -> tuple[UpdateSnapshot, ...]:
    row = state.update_snapshots.get(volume)
    return () if row is None else row.snapshots


def find_due_snapshot(state: State, volume: str, task: Task) -> UpdateSnapshot | None:
    """Return the snapshot of the volume that must be taken before the task writes to it."""
    due = (each for each in list_update_snapshots(state, volume) if task.revision in each.due_for)
    return next((each for each in due if each.app == task.app and not each.deploy), None)


def list_snapshots_due_before_hooks(state: State) -> list[tuple[str, UpdateSnapshot]]:
    """Return (volume name, snapshot) for each snapshot that is due before a `pre` hook."""
    return [(name, each) for name, row in state.update_snapshots.items() for each in row.snapshots if each.hook]


def list_awaited_snapshots(state: State, task: Task) -> list[tuple[str, UpdateSnapshot]]:
    """Return (volume name, snapshot) for each snapshot that must be taken before this `pre` hook task starts.

    A hook cannot change data on a lost or removed node, so it does not wait for such a node.
    """
    deployment = state.deployments.get(task.app) if task.run else None
    if deployment is None or deployment.find_hook_run_id("pre") != task.run:
        return []
    due = (pair for pair in list_snapshots_due_before_hooks(state) if pair[1].hook == deployment.id)
    return [(name, each) for name, each in due if not is_node_lost_or_removed(state, str(state.volumes[name].node_id))]


def is_volume_in_use(state: State, name: str) -> bool:
    """Return whether a container, app, job or backup schedule uses the volume, even if it is stopped."""
    specs: list[WorkloadSpec] = [state.apps[key].spec for key in state.find_rows_mounting("apps", [name])]
    specs += (state.jobs[key].spec for key in state.find_rows_mounting("jobs", [name]))
    return (
        bool(state.list_tasks_mounting_volume(name))
        or any(mount.name == name for spec in specs for mount in spec.all_volume_mounts)
        or bool(state.list_backup_schedules(name))
    )

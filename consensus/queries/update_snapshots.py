"""Questions about the snapshots before updates (`consensus.model.update_snapshot`). Pure."""

from __future__ import annotations

from consensus.model.setting import section_of
from consensus.model.task import Task
from consensus.model.update_snapshot import UpdateSnapshot
from consensus.model.volume_settings import VolumeSettings
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State


def get_snapshot_limit(state: State) -> int:
    """Return how many snapshots a volume keeps for each app; 0 if none are taken."""
    return section_of(state.settings, VolumeSettings).update_snapshots


def list_update_snapshots(state: State, volume: str) -> tuple[UpdateSnapshot, ...]:
    row = state.update_snapshots.get(volume)
    return () if row is None else row.snapshots


def find_due_snapshot(state: State, volume: str, task: Task) -> UpdateSnapshot | None:
    """Return the snapshot of the volume that must be taken before the task writes to it."""
    due = (each for each in list_update_snapshots(state, volume) if task.revision in each.due_for)
    return next((each for each in due if each.app == task.app), None)


def is_in_use(state: State, name: str) -> bool:
    """Return whether a container, an app, a job or a backup schedule has the volume, also a stopped one."""
    specs: list[WorkloadSpec] = [app.spec for app in state.apps.values()]
    specs += (job.spec for job in state.jobs.values())
    return (
        bool(state.list_volume_users(name))
        or any(mount.name == name for spec in specs for mount in spec.all_volumes)
        or any(schedule.spec.volume == name for schedule in state.backup_schedules.values())
    )

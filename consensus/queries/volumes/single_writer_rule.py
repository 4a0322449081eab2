"""Enforces the single-writer rule for volumes: decides which tasks may write to a volume at the same time.

Two programs that write to the same files without coordination corrupt them. This happens to PostgreSQL, for example, if
the old and new replicas overlap during an update. The old replica of a single-replica app must therefore stop before
its successor starts. Tasks may write concurrently if their app has several replicas, if they belong to different apps
that are both meant to run, or if their mounts are `shared`. An app that has taken over a volume from another app counts
as its successor (`volume_sharing`).
"""

from collections.abc import Iterable

from consensus.log.feature_levels import FIELDS_SINCE
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount
from consensus.model.node import NodeStatus
from consensus.model.task import Task
from consensus.model.task_wait_reasons import AwaitsDevice, AwaitsPort, AwaitsWriter
from consensus.model.update_strategy import RollingUpdate, Strategy, resolve_replica_count
from consensus.model.volume import Volume
from consensus.queries.volumes.volume_sharing import are_successive_writers
from consensus.store.state import State


def find_contested_volume(state: State, task: Task, other: Task) -> str:
    """Return a volume that prevents `task` from starting because `other` may still write to it, or "".

    Tasks of different apps, jobs or runs that are both meant to run may write concurrently, unless one app is the
    other's successor.
    """
    one, two = (
        state.resolve_task_spec(task).sharing_by_writable_volume,
        state.resolve_task_spec(other).sharing_by_writable_volume,
    )
    if not one or not two or other.is_finished_job_attempt:
        return ""
    app = state.apps.get(task.app)
    of_one_app = app is not None and other.app == task.app and (other.wanted or belongs_to_app(app, other))
    for name in sorted(one.keys() & two.keys()):
        if other.wanted and not of_one_app and not are_successive_writers(state, task, other, name):
            continue
        volume = _find_volume(state, name)
        if (volume is not None and not volume.is_writable_by_several) or _have_separate_per_node_data(
            volume, task, other
        ):
            continue
        settings = one[name], two[name]
        shared = settings == (True, True) or (
            of_one_app and False not in settings and _has_several_writers(app, volume)
        )
        if not shared:
            return name
    return ""


def map_blocking_writers(state: State, tasks: Iterable[Task]) -> dict[str, Task]:
    """Map the id of each task that must not start yet to a writer that must stop first.

    If there are several such writers, one that is already stopping is preferred.
    """
    writing = [
        (task, written) for task in tasks if (written := state.resolve_task_spec(task).sharing_by_writable_volume)
    ]
    if not writing:
        return {}
    names = {name for _, written in writing for name in written}
    keys = {key for key in state.find_rows_mounting("specs", names) if _mounts_any_of_volumes(state.specs[key], names)}
    placed = [
        task
        for app in sorted({app for app, _ in keys})
        for task in state.list_app_tasks(app)
        if task.node_id is not None and (task.app, task.revision) in keys
    ]
    placed += state.list_tasks_claiming_volumes(names)
    writers: dict[str, list[Task]] = {}
    for task in placed:
        for name in state.resolve_task_spec(task).sharing_by_writable_volume:
            writers.setdefault(name, []).append(task)
    # A replica whose files will be copied into a volume counts as that volume's writer, so that its successor may reuse
    # its capacity.
    givers = {
        each.volume: state.tasks[row.task_id]
        for row in state.data_transfers.values()
        if row.status == "pending" and row.task_id in state.tasks
        for each in row.paths
        if row.fills_volume(each.volume)
    }
    blocking = {}
    for task, written in writing:
        others = sorted((other for name in written for other in writers.get(name, ())), key=lambda other: other.wanted)
        other = next(
            (other for other in others if other.id != task.id and find_contested_volume(state, task, other)), None
        )
        if (other := other or next((givers[name] for name in written if name in givers), None)) is not None:
            blocking[task.id] = other
    return blocking


def _mounts_any_of_volumes(spec: AppSpec, names: set[str]) -> bool:
    """Return whether a replica may mount one of these volumes or paths."""
    return not names.isdisjoint(spec.host_paths) or any(
        mount.name in names or (mount.per_replica and any(map(mount.may_refer_to, names)))
        for mount in spec.all_volume_mounts
    )


def _find_volume(state: State, name: str) -> Volume | None:
    """Return the volume called `name`. A host path is treated as a volume of type hostpath."""
    if name.startswith("/"):
        return Volume(name=name, type="hostpath", path=name, created_at_s=0.0)
    return state.volumes.get(name)


def waits_only_for_task_to_stop(task: Task, other: Task) -> bool:
    """Return whether `task` is waiting only for `other` to stop before it can start or be scheduled."""
    wait = task.wait
    return isinstance(wait, AwaitsWriter | AwaitsPort | AwaitsDevice) and wait.task_id == other.id


def blocks_other_app(state: State, task: Task) -> bool:
    """Return whether a replica of another app is waiting only for `task` to stop writing to a volume."""
    keys = state.find_rows_mounting("specs", state.resolve_task_spec(task).sharing_by_writable_volume)
    others = (other for app in {app for app, _ in keys} - {task.app} for other in state.list_app_tasks(app))
    return any(other.wanted and waits_only_for_task_to_stop(other, task) for other in others)


def places_successor_early(state: State) -> bool:
    """Return whether a successor is placed on its predecessor's node before the predecessor has stopped.

    Its image is then pulled in advance, and if that fails, the predecessor keeps running. Older agents would start the
    successor immediately, so this depends on the cluster's feature level.
    """
    return state.feature_level >= FIELDS_SINCE[VolumeMount, "shared"]


def list_single_writer_volumes(state: State, app: App | None, spec: AppSpec) -> list[Volume]:
    """Return the volumes in `spec` to which only one replica may write at a time. `app` is None for a job.

    For a per-replica volume, the first replica's volume represents all of them.
    """
    spec = spec.resolve_for_replica(1)
    return [
        volume
        for name, setting in sorted(spec.sharing_by_writable_volume.items())
        if (volume := _find_volume(state, name)) is not None
        and volume.is_writable_by_several
        and not (setting or (setting is None and _has_several_writers(app, volume)))
    ]


def warn_of_violated_update_limit(state: State, app: App, strategy: Strategy) -> str:
    """Return a warning if the single-writer rule forces a rolling update to violate one of its limits, otherwise ""."""
    alone = list_single_writer_volumes(state, app, app.spec)
    if not alone or not app.spec.replicas or not isinstance(strategy, RollingUpdate):
        return ""
    if strategy.max_unavailable is not None and resolve_replica_count(strategy.max_unavailable, 100, up=True) == 0:
        field = "max_unavailable"
    elif strategy.max_surge is not None and resolve_replica_count(strategy.max_surge, 100, up=True) > 0:
        field = "max_surge"
    elif app.spec.min_available is not None and app.spec.min_available_count >= app.spec.replicas:
        field = "min_available"
    else:
        return ""
    return (
        f"{field} does not hold for a moment: only one replica of app {app.name!r} may write to volume"
        f" {alone[0].name!r}, so the old one ends before the new one starts; shared: true at the mount lets both run"
    )


def must_wait_for_lost_node(state: State, task: Task) -> bool:
    """Return whether the task must wait for its lost node, because a second instance must not start.

    The task may still be running there. This applies while its app or run exists. For a job whose runs must not
    overlap, it applies until the task has ended.
    """
    node = None if task.node_id is None else state.nodes.get(task.node_id)
    if node is None or node.status is not NodeStatus.LOST:
        return False
    app, job = state.apps.get(task.app), state.jobs.get(task.app)
    alone = job is not None and job.spec.concurrency_policy != "allow" and not task.is_finished_job_attempt
    if app is None and not (task.run and (task.wanted or alone)):
        return False
    return state.resolve_task_spec(task).keep_lost or writes_to_remote_volume(state, app, task)


def writes_to_remote_volume(state: State, app: App | None, task: Task) -> bool:
    """Return whether the task and a successor on another node could both write to a single-writer network volume.

    This is false if the app sets `reschedule_after`, because the user has then decided how long to wait for a lost
    node.
    """
    if state.feature_level < FIELDS_SINCE[VolumeMount, "shared"]:
        return False
    if app is not None and app.spec.reschedule_after is not None:
        return False
    return any(volume.is_remote for volume in list_single_writer_volumes(state, app, state.resolve_task_spec(task)))


def belongs_to_app(app: App, task: Task) -> bool:
    """Return whether `task` belongs to `app`, rather than to an earlier app with the same name."""
    return task.revision >= min((entry.revision for entry in app.history), default=0)


def _have_separate_per_node_data(volume: Volume | None, task: Task, other: Task) -> bool:
    """Return whether the tasks are on different nodes, each of which has its own data for the volume."""
    node_id, other_id = task.node_id or task.bound_to, other.node_id or other.bound_to
    return bool(node_id) and bool(other_id) and node_id != other_id and (volume is None or not volume.is_remote)


def _has_several_writers(app: App | None, volume: Volume | None) -> bool:
    """Return whether several replicas of `app` write to the volume.

    In a global app, each replica has its node's own volume, unless that is remote.
    """
    if app is None:
        return False
    if app.spec.is_global:
        return volume is not None and volume.is_remote
    return app.spec.max_replicas > 1

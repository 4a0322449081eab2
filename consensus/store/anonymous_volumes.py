"""Pure queries for the anonymous volumes that a replacement replica inherits from its predecessor.

See model/anonymous_volume.py. A *slot* is a replica's position in its app. A replacement replica takes over the slot.
An image's `VOLUME` paths are known only to a node that has pulled it. So an unplaced task is assumed to need the
volumes that its predecessor mounts, and its node later claims the ones that it really needs
(apply/anonymous_volume.py).
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from consensus.model.anonymous_volume import (
    AnonymousMount,
    AppVolumes,
    SlotVolumes,
    TaskVolumes,
    get_replica_slot_key,
    list_anonymous_paths,
    list_container_anonymous_paths,
    map_containers_by_name,
    upgrade_legacy_volumes,
)
from consensus.model.app_spec import AppSpec
from consensus.model.database_data_paths import find_misplaced_mount, is_volume_path_unused
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.volume_group import VolumeGroup


class AnonymousVolumeTables(Protocol):
    """The tables of `State` that this module reads.

    This module cannot import `State`, because `State.resolve_task_spec` uses this module.
    """

    @property
    def nodes(self) -> Mapping[str, Node]: ...

    @property
    def tasks(self) -> Mapping[str, Task]: ...

    @property
    def specs(self) -> Mapping[tuple[str, int], AppSpec]: ...

    @property
    def volumes(self) -> Mapping[str, Volume]: ...

    @property
    def app_volumes(self) -> Mapping[str, AppVolumes]: ...

    @property
    def task_volumes(self) -> Mapping[str, TaskVolumes]: ...

    @property
    def task_ids_by_node(self) -> Mapping[str, Iterable[str]]: ...

    @property
    def volume_groups(self) -> Mapping[str, VolumeGroup]: ...

    @property
    def group_by_volume(self) -> Mapping[str, str]: ...


def list_anonymous_mounts(state: AnonymousVolumeTables, task: Task) -> list[AnonymousMount]:
    """Return the anonymous volumes that a task has claimed or, if it is unplaced, is expected to claim."""
    if task.node_id is not None:
        claimed = state.task_volumes.get(task.id)
        return [] if claimed is None else [mount for mount in claimed.mounts if mount.volume in state.volumes]
    slot = find_slot_volumes(state, task)
    if slot is None:
        return []
    passed_on = _list_slot_inherited_mounts(state, state.specs[task.app, task.revision], slot)
    return [mount for mount in passed_on if not is_volume_abandoned(state, task, state.volumes[mount.volume])]


def find_slot_volumes(state: AnonymousVolumeTables, task: Task) -> SlotVolumes | None:
    """Return the anonymous volumes of the task's slot, or None if there are none.

    Tasks of jobs and hooks never have any.
    """
    row = None if task.run else state.app_volumes.get(task.app)
    return None if row is None else row.slots.get(get_replica_slot_key(task))


def list_inherited_mounts(state: AnonymousVolumeTables, app: str, spec: AppSpec) -> list[AnonymousMount]:
    """Return the anonymous volumes of all slots of the app that replicas with `spec` would take over."""
    row = state.app_volumes.get(app)
    return (
        []
        if row is None
        else [mount for slot in row.slots.values() for mount in _list_slot_inherited_mounts(state, spec, slot)]
    )


def _list_slot_inherited_mounts(state: AnonymousVolumeTables, spec: AppSpec, slot: SlotVolumes) -> list[AnonymousMount]:
    return [
        mount
        for mount in slot.used
        if mount.volume in state.volumes and mount.path in list_anonymous_paths(spec, mount.container, [mount.path])
    ]


def is_volume_abandoned(state: AnonymousVolumeTables, task: Task, volume: Volume) -> bool:
    """Return whether `task` starts with empty data instead of inheriting `volume`, because the volume's node is gone.

    The task waits for a lost node if the app sets `keep_lost`, or while the replica that it replaces is still assigned
    to that node. If the volume has a mirror on another node, the task waits for that mirror to take over.
    """
    if volume.node_id is None:
        return False
    group = state.volume_groups.get(state.group_by_volume.get(volume.name, ""))
    if group is not None and group.mirrors and not task.bound_to:
        return False
    node = state.nodes.get(volume.node_id)
    if node is None or node.status is NodeStatus.LEFT or task.bound_to not in ("", node.id):
        return True
    if node.status is not NodeStatus.LOST or state.specs[task.app, task.revision].keep_lost:
        return False
    there = map(state.tasks.__getitem__, state.task_ids_by_node.get(node.id, ()))
    return not any(other.app == task.app and other.slot == task.slot for other in there)


def list_slots_with_data(state: AnonymousVolumeTables, app: str) -> list[int]:
    """Return the slots of a replicated app that have anonymous volumes, the oldest first."""
    row = state.app_volumes.get(app)
    if row is None:
        return []
    ages = [
        (slot.since_s, int(key))
        for key, slot in row.slots.items()
        if key.isdecimal() and any(mount.volume in state.volumes for mount in slot.used)
    ]
    return [number for _, number in sorted(ages)]


def describe_unmounted_data_risk(
    state: AnonymousVolumeTables, app: str, spec: AppSpec, image_paths: Mapping[str, Sequence[str]]
) -> str:
    """Return a warning if new images or mounts drop an anonymous volume in which the app has data, or else "".

    `image_paths` has the images' `VOLUME` paths, by container name.
    """
    containers = map_containers_by_name(upgrade_legacy_volumes(spec))
    left = [
        mount
        for mount in list_inherited_mounts(state, app, spec)
        if mount.container in image_paths
        and mount.path
        not in list_container_anonymous_paths(spec, containers[mount.container], image_paths[mount.container])
    ]
    if not left:
        return ""
    volume, path = strip_namespace(left[0].volume), left[0].path
    return (
        f"{strip_namespace(spec.name)} starts without its data at {path}, since neither its image nor its mounts"
        f" declare a volume there. The data stays in volume {volume}: to go on with it, mount {volume}:{path}"
    )


def describe_node_loss_data_risk(
    state: AnonymousVolumeTables,
    app: str,
    spec: AppSpec,
    image_paths: Mapping[str, Sequence[str]] = {},
    *,
    is_kept: bool = True,
) -> str:
    """Return a warning that losing a node would lose the app's anonymous volume data, or "" if it would not.

    If a named volume seems to be mounted at the wrong path, warn about that instead.

    Args:
        image_paths: the images' `VOLUME` paths, by container name. For other containers, the paths are taken from the
            volumes of the app's replicas.
        is_kept: false while the cluster's feature level is too low to keep the data across updates.
    """
    passed_on, paths = list_inherited_mounts(state, app, spec), dict[str, tuple[str, str] | None]()
    for name, container in map_containers_by_name(upgrade_legacy_volumes(spec)).items():
        known = image_paths.get(name, [mount.path for mount in passed_on if mount.container == name])
        used = (
            path
            for path in list_container_anonymous_paths(spec, container, known)
            if not is_volume_path_unused(container, path)
        )
        paths |= {path: find_misplaced_mount(container, path) for path in used}
    misplaced = next(((path, *mount) for path, mount in paths.items() if mount is not None), None)
    if not paths or (spec.keep_lost and is_kept and misplaced is None):
        return ""
    fate = "Updates and restarts keep it, but a replica whose node is lost starts empty on another node"
    if not is_kept:
        fate = "Until all nodes are upgraded, each update, restart and loss of a node loses it"
    if misplaced is not None:
        path, wrong_path, source = misplaced
        source = source if source.startswith("/") else strip_namespace(source)
        return (
            f"{strip_namespace(spec.name)} mounts {source} at the wrong path, {wrong_path}, where it gets"
            " no data: the image"
            f" writes to {path}, which is an anonymous volume. Mount {source}:{path} instead. If the service has run"
            " already, copy its data there first (see `hivemind help volumes`)"
        )
    return (
        f"{strip_namespace(spec.name)} has its data at {', '.join(paths)} in an anonymous volume. {fate}."
        f" To make it wait for its data, name the volume: NAME:{next(iter(paths))} (see `hivemind help volumes`)."
        " A new name would start empty, so keep existing data by using the name that `hivemind volume ls` shows"
    )

"""Which anonymous volumes a replica will find again (see model/anonymous_volume.py). Pure.

Only a node knows the `VOLUME` paths of an image, after it has pulled it. So a task that has no node yet is expected to
need what its predecessor mounts, and its node claims what it really needs (apply/anonymous_volume.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

from consensus.model.anonymous_volume import (
    AnonymousMount,
    AppVolumes,
    SlotVolumes,
    TaskVolumes,
    anonymous_paths,
    container_paths,
    containers_of,
    slot_key,
    upgraded,
)
from consensus.model.app_spec import AppSpec
from consensus.model.data_paths import find_misplaced_mount, stays_unused
from consensus.model.namespace import short
from consensus.model.node import Node, NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.volume_group import VolumeGroup


class Tables(Protocol):
    """The parts of `State` that are read here.

    `State.resolve_spec` uses this module, which therefore cannot import it.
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


def list_anonymous_mounts(state: Tables, task: Task) -> list[AnonymousMount]:
    """Return the anonymous volumes that the task has claimed, or while it has no node, those that it is expected to
    claim."""
    if task.node_id is not None:
        claimed = state.task_volumes.get(task.id)
        return [] if claimed is None else [mount for mount in claimed.mounts if mount.volume in state.volumes]
    slot = find_slot_volumes(state, task)
    if slot is None:
        return []
    passed_on = _list_inherited(state, state.specs[task.app, task.revision], slot)
    return [mount for mount in passed_on if not is_left_behind(state, task, state.volumes[mount.volume])]


def find_slot_volumes(state: Tables, task: Task) -> SlotVolumes | None:
    """Return the anonymous volumes of the task's slot; None if it has none.

    Attempts of jobs and hooks never have any.
    """
    row = None if task.run else state.app_volumes.get(task.app)
    return None if row is None else row.slots.get(slot_key(task))


def list_inherited_mounts(state: Tables, app: str, spec: AppSpec) -> list[AnonymousMount]:
    """Return the anonymous volumes of all slots of the app that replicas with `spec` would take over."""
    row = state.app_volumes.get(app)
    return [] if row is None else [mount for slot in row.slots.values() for mount in _list_inherited(state, spec, slot)]


def _list_inherited(state: Tables, spec: AppSpec, slot: SlotVolumes) -> list[AnonymousMount]:
    return [
        mount
        for mount in slot.used
        if mount.volume in state.volumes and mount.path in anonymous_paths(spec, mount.container, [mount.path])
    ]


def is_left_behind(state: Tables, task: Task, volume: Volume) -> bool:
    """Return whether `task` starts with a new volume, because the node with its slot's `volume` is lost or removed.

    A lost node is awaited as long as a replica of the slot waits for it, and always by apps with `keep_lost`. A volume
    with a copy on another node is awaited until that copy takes over.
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


def list_slots_with_data(state: Tables, app: str) -> list[int]:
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


def describe_unused(state: Tables, app: str, spec: AppSpec, image_paths: Mapping[str, Sequence[str]]) -> str:
    """Return the warning that new images lack a `VOLUME` in which the app has data; "" if they do not.

    `image_paths` is as for `describe_loss`.
    """
    containers = containers_of(upgraded(spec))
    left = [
        mount
        for mount in list_inherited_mounts(state, app, spec)
        if mount.container in image_paths
        and mount.path not in container_paths(spec, containers[mount.container], image_paths[mount.container])
    ]
    if not left:
        return ""
    volume, path = short(left[0].volume), left[0].path
    return (
        f"{short(spec.name)} starts without its data at {path}, since the new image declares no VOLUME there. The"
        f" data stays in volume {volume}: to go on with it, mount {volume}:{path}"
    )


def describe_loss(
    state: Tables, app: str, spec: AppSpec, image_paths: Mapping[str, Sequence[str]] = {}, *, is_kept: bool = True
) -> str:
    """Return the warning that the loss of a node loses the data in the app's anonymous volumes; "" if it has none.

    Args:
        image_paths: the `VOLUME` paths of the images, by the names of their containers. For other containers, the
            volumes of the app's replicas tell.
        is_kept: false while the cluster's feature level is too low to keep the data through updates.
    """
    passed_on, paths = list_inherited_mounts(state, app, spec), dict[str, tuple[str, str] | None]()
    for name, container in containers_of(upgraded(spec)).items():
        known = image_paths.get(name, [mount.path for mount in passed_on if mount.container == name])
        used = (path for path in container_paths(spec, container, known) if not stays_unused(container, path))
        paths |= {path: find_misplaced_mount(container, path) for path in used}
    misplaced = next(((path, *mount) for path, mount in paths.items() if mount is not None), None)
    if not paths or (spec.keep_lost and is_kept and misplaced is None):
        return ""
    fate = "Updates and restarts keep it, but a replica whose node is lost starts empty on another node"
    if not is_kept:
        fate = "Until all nodes are upgraded, each update, restart and loss of a node loses it"
    if misplaced is not None:
        path, wrong_path, source = misplaced
        source = source if source.startswith("/") else short(source)
        return (
            f"{short(spec.name)} mounts {source} at the wrong path, {wrong_path}, where it gets no data: the image"
            f" writes to {path}, which is an anonymous volume. Mount {source}:{path} instead. If the service has run"
            " already, copy its data there first (see `hivemind help volumes`)"
        )
    return (
        f"{short(spec.name)} has its data at {', '.join(paths)} in an anonymous volume. {fate}."
        f" To make it wait for its data, name the volume: NAME:{next(iter(paths))} (see `hivemind help volumes`)"
    )

"""Applies the commands by which nodes claim and adopt the anonymous volumes of replicas.

A node *claims* volumes for a new container, reusing the volumes of the previous replica in the same slot (position in
the app). It *adopts* the engine volumes of an existing container by copying them into managed volumes. Nothing here
deletes a volume.
"""

import re
from collections.abc import Sequence

from msgspec.structs import replace

from consensus.apply import volume_copy_tracking
from consensus.apply.draft import Draft
from consensus.apply.task import mark_for_removal
from consensus.apply.volume import bind_as_empty_volume
from consensus.apply.volume import create as create_volume
from consensus.commands import AdoptAnonymousVolumes, ClaimAnonymousVolumes, CreateVolume, EndVolumeAdoption
from consensus.model.anonymous_volume import (
    APP_LABEL,
    PATH_LABEL,
    AnonymousMount,
    AppVolumes,
    SlotVolumes,
    TaskVolumes,
    VolumeAdoption,
    get_replica_slot_key,
)
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.single_writer_rule import belongs_to_app
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.anonymous_volumes import find_slot_volumes, is_volume_abandoned, list_anonymous_mounts
from consensus.store.name_resolution import make_row_key

_MAX_PREFIX_LENGTH = 44
"""Maximum length of a volume name's prefix, so that with the slot and random suffix it fits 63 characters."""


def claim_volumes_for_container(draft: Draft, command: ClaimAnonymousVolumes) -> AnyOutcome:
    task = _find_task_on_node(draft, command.node_id, command.task_id)
    if isinstance(task, Refusal):
        return task
    if not task.wanted or task.app not in draft.state.apps:
        return conflict(f"container {task.id} is no longer wanted")
    slot = find_slot_volumes(draft.state, task) or SlotVolumes(since_s=task.created_at_s)
    # The task's own volumes come last, so that they win over any later change to the slot.
    known = {mount.place: mount for mount in (*slot.unused, *slot.used, *list_anonymous_mounts(draft.state, task))}
    found: list[AnonymousMount] = []
    left_behind: list[str] = []
    for path in command.paths:
        mount = known.get((command.container, path))
        volume = None if mount is None else draft.state.volumes.get(mount.volume)
        if mount is None or volume is None:
            continue
        if volume.node_id != task.node_id and is_volume_abandoned(draft.state, task, volume):
            left_behind.append(volume.name)
        else:
            found.append(mount)
    volumes = [draft.state.volumes[mount.volume] for mount in found]
    # Retire the task if a volume is moving: the move has stopped the volume's other users, and would wait for this one
    # to end.
    is_moving = any((group := find_volume_group(draft.state, each.name)) and group.is_stopping for each in volumes)
    if is_moving or any(volume.is_bound and volume.node_id not in (None, task.node_id) for volume in volumes):
        _store_slot_volumes(draft, task, _with_mounts_in_use(slot, found))
        mark_for_removal(draft, task)
        return Done()
    for volume in volumes:
        if volume.type == "local" and volume.node_id is None:
            # A user has recreated a deleted volume under the same name.
            bind_as_empty_volume(draft, volume, task)
    missing = [path for path in command.paths if path not in {mount.path for mount in found}]
    mounts = [*found, *(_create_anonymous_volume(draft, task, command.container, path) for path in missing)]
    dropped = [mount for mount in slot.used if mount.container == command.container]
    slot = replace(slot, used=tuple(m for m in slot.used if m not in dropped), unused=(*slot.unused, *dropped))
    _store_slot_volumes(draft, task, _with_mounts_in_use(slot, mounts), left_behind)
    _store_task_anonymous_mounts(draft, task, mounts)
    for mount in mounts:
        # Only now is it known which other volumes a new volume is mounted with, which affects where it is stored.
        volume_copy_tracking.assign_uncreated_copy_to_pool(draft, mount.volume, command.node_id)
    return Done()


def adopt_engine_volumes(draft: Draft, command: AdoptAnonymousVolumes) -> AnyOutcome:
    """Register the engine volumes of an existing container, to be copied into managed anonymous volumes.

    Each source gets a new volume, so that a copy never overwrites data. The new volume is normally assigned to the
    task's slot (its position in the app). A task that is being removed or is on standby does not displace a volume that
    the slot already has. If a replacement replica has just started with an empty volume, it is replaced again, so that
    it gets the copied data.
    """
    task = _find_task_on_node(draft, command.node_id, command.task_id)
    if isinstance(task, Refusal):
        return task
    claimed = draft.state.task_volumes.get(task.id)
    known = {mount.place for mount in (() if claimed is None else claimed.mounts)}
    mounts = []
    for path, source in sorted(command.sources.items()):
        if (command.container, path) not in known:
            mounts.append(_create_anonymous_volume(draft, task, command.container, path))
            copy = find_live_copy(draft.state, mounts[-1].volume, command.node_id)
            assert copy is not None
            draft.put(VolumeAdoption(copy.volume, command.node_id, source, copy.line))
    _store_task_anonymous_mounts(draft, task, mounts)
    app = draft.state.apps.get(task.app)
    if not mounts or app is None or not belongs_to_app(app, task):
        return Done()
    slot = find_slot_volumes(draft.state, task) or SlotVolumes(since_s=task.created_at_s)
    present = {mount.place: mount for mount in (*slot.unused, *slot.used) if mount.volume in draft.state.volumes}
    takes_over = task.wanted and not draft.state.is_on_standby(task)
    used = [mount for mount in mounts if takes_over or mount.place not in present]
    displaced = [present[mount.place] for mount in used if mount.place in present]
    left_behind = [mount.volume for mount in (*displaced, *mounts) if mount not in used]
    _store_slot_volumes(draft, task, _with_mounts_in_use(slot, used), left_behind)
    for other in draft.state.list_app_tasks(task.app) if displaced else ():
        started_empty = other.node_id is not None and not set(displaced).isdisjoint(
            list_anonymous_mounts(draft.state, other)
        )
        if started_empty and not draft.state.is_on_standby(other):
            mark_for_removal(draft, other)
    return Done()


def end_volume_adoption(draft: Draft, command: EndVolumeAdoption) -> AnyOutcome:
    adoption = draft.state.volume_adoptions.get(command.volume)
    if adoption is not None and adoption.node_id == command.node_id:
        draft.delete(VolumeAdoption, command.volume)
    return Done()


def _find_task_on_node(draft: Draft, node_id: str, task_id: str) -> Task | Refusal:
    task = draft.state.tasks.get(task_id)
    if task is None or task.node_id != node_id or task.run:
        return conflict(f"node {node_id!r} has no replica {task_id}")
    return task


def _create_anonymous_volume(draft: Draft, task: Task, container: str, path: str) -> AnonymousMount:
    """Create a volume on the task's node, with a name such as ``cache-1-5f3a9c01be``."""
    spec = draft.state.specs[task.app, task.revision]
    namespace, app = spec.namespace, strip_namespace(task.app)
    prefix = re.sub(r"[^a-z0-9]+", "-", app.lower())[:_MAX_PREFIX_LENGTH].strip("-")
    name = make_row_key(
        make_namespace_lookup(draft.state, "volumes"), namespace, f"{prefix}-{task.slot}-{draft.generate_id()}"
    )
    labels = {APP_LABEL: app, PATH_LABEL: path}
    if STACK_LABEL in spec.labels:
        # Inherit the stack label, so that `stack rm --volumes` deletes the volume.
        labels[STACK_LABEL] = spec.labels[STACK_LABEL]
    volume = Volume(
        name=name,
        namespace=namespace,
        labels=labels,
        created_at_s=draft.time_s,
        created_index=draft.moment_index,
        node_id=task.node_id,
    )
    created = create_volume(draft, CreateVolume(volume), per_node=bool(task.bound_to))
    assert isinstance(created, Done), created
    return AnonymousMount(container, path, name)


def _with_mounts_in_use(slot: SlotVolumes, mounts: Sequence[AnonymousMount]) -> SlotVolumes:
    """Return `slot` with `mounts` in use, replacing any mounts at the same container paths."""
    places = {mount.place for mount in mounts}
    used = [*(mount for mount in slot.used if mount.place not in places), *mounts]
    unused = tuple(mount for mount in slot.unused if mount.place not in places)
    return replace(slot, used=tuple(sorted(used, key=lambda mount: mount.place)), unused=unused)


def _store_slot_volumes(draft: Draft, task: Task, slot: SlotVolumes, left_behind: Sequence[str] = ()) -> None:
    row = draft.state.app_volumes.get(task.app) or AppVolumes(app=task.app)
    if row.slots.get(get_replica_slot_key(task)) == slot and not left_behind:
        return
    earlier = (name for name in row.left_behind if name in draft.state.volumes)
    draft.put(replace(row, slots={**row.slots, get_replica_slot_key(task): slot}, left_behind=(*earlier, *left_behind)))
    draft.touched_apps.add(task.app)


def _store_task_anonymous_mounts(draft: Draft, task: Task, mounts: Sequence[AnonymousMount]) -> None:
    if not mounts:
        return
    claimed, places = draft.state.task_volumes.get(task.id), {mount.place for mount in mounts}
    others = [mount for mount in (() if claimed is None else claimed.mounts) if mount.place not in places]
    draft.put(TaskVolumes(task.id, (*others, *mounts)))
    draft.touched_apps.add(task.app)

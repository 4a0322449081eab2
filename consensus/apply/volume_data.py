"""The commands that give a volume other data: after a restore or a move, from a kept copy, or empty."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.apply import copy_record, volume_group
from consensus.apply.draft import Draft
from consensus.apply.task import forget
from consensus.apply.volume import bind_first, provide_volumes, used_by
from consensus.commands import BindVolume, ClaimCopy, ResetVolume, RestoreKeptCopy
from consensus.model.copy_record import copy_id
from consensus.model.event import EventType
from consensus.model.namespace import short
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Done, conflict, invalid, not_found
from consensus.queries.copy_records import (
    find_live_copy,
    is_away,
    is_member,
    list_active_users,
    list_blocking_users,
    list_live_copies,
)
from consensus.queries.namespaces import map_namespaces
from consensus.queries.replica_volumes import make_owner_labels
from consensus.store import lookups
from consensus.store.names import find_or_make_key


def bind(draft: Draft, command: BindVolume) -> AnyOutcome:
    state = draft.state
    volume = state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    if command.node_id not in state.nodes:
        return invalid(f"node: there is no node {command.node_id!r}")
    if volume.node_id != command.expected:
        return conflict(f"volume {volume.name!r} is on node {volume.node_id} by now")
    refusal = used_by(volume.name, list_blocking_users(state, volume, command.node_id))
    if refusal is not None:
        return refusal
    if command.engine_name and copy_id(command.engine_name) in state.discarded_copies:
        return conflict(f"the new data of volume {volume.name!r} was deleted meanwhile")
    volume_group.leave_group(draft, volume.name)
    if volume.node_id is None:
        volume_group.set_default_policy(draft, volume.name)
    source = find_live_copy(state, volume.name, volume.node_id)
    if command.moved and command.engine_name and source is not None and source.status == "present":
        copy_record.discard(draft, volume, source, moved=True)
        _switch(draft, volume, command.node_id, command.engine_name, line=source.line)
    else:
        _switch(draft, volume, command.node_id, command.engine_name, line=draft.mint())
    return Done()


def restore_kept(draft: Draft, command: RestoreKeptCopy) -> AnyOutcome:
    state = draft.state
    copy = state.kept_copies.get(command.copy_id)
    if copy is None:
        return not_found("kept copy", command.copy_id)
    if not copy.found or is_away(state, copy.node_id):
        return conflict(f"kept copy {copy.id} is on node {copy.node_id}, which is away or has not reported it yet")
    name = find_or_make_key(map_namespaces(state, "volumes"), copy.namespace, command.volume)
    volume = state.volumes.get(name) or Volume(
        name=name, namespace=copy.namespace, labels=make_owner_labels(state, name), created_at_s=draft.time_s
    )
    if volume.type != "local" or (volume.snapshot and short(copy.volume) != command.volume):
        kind = "a snapshot" if volume.snapshot else f"of type {volume.type}"
        return conflict(f"volume: expected a local volume or a new name, and {command.volume!r} is {kind}")
    users = list_blocking_users(state, volume, copy.node_id)
    if users:
        return conflict(f"volume {name!r} is used by {', '.join(task.id for task in users[:5])}: stop its apps first")
    volume_group.leave_group(draft, name)
    copy_record.emit(draft, EventType.KEPT_COPY_RESTORED, copy, restored_to=command.volume)
    for other in map(state.live_copies.__getitem__, state.find(lookups.LIVE_COPIES_BY_ENGINE_NAME, copy.engine_name)):
        # The machine's former node may still have a record of it.
        if (other.volume, other.node_id) != (name, volume.node_id):
            copy_record.disown(draft, other)
    _switch(draft, volume, copy.node_id, copy.engine_name, line=draft.mint())
    return Done()


def reset(draft: Draft, command: ResetVolume) -> AnyOutcome:
    state = draft.state
    volume = state.volumes.get(command.name)
    if volume is None:
        return not_found("volume", command.name)
    home = volume.node_id
    if volume.type != "local" or volume.snapshot or home is None:
        return conflict(f"volume {volume.name!r} is a snapshot, is not local, or has had no data yet")
    missing = [copy.node_id for copy in list_live_copies(state, volume.name) if copy.status == "missing"]
    volume_group.leave_group(draft, volume.name)
    if is_away(state, home):
        refusal = used_by(volume.name, [task for task in list_active_users(state, volume.name) if task.node_id == home])
        if refusal is not None:
            return refusal
        copy_record.retire(draft, volume, home, "replaced")
        draft.put(replace(volume, node_id=None))
        missing = [node_id for node_id in missing if node_id != home]
    elif not missing:
        return conflict(f"the data of volume {volume.name!r} is not missing on node {home}, so nothing was changed")
    for node_id in missing:
        _replace_waiting(draft, volume.name, node_id)
        copy_record.allow_new(draft, volume.name, node_id)
    draft.emit(EventType.VOLUME_RESET, [f"volume/{volume.name}"], volume=volume.name, node_id=home)
    return Done()


def claim(draft: Draft, command: ClaimCopy) -> AnyOutcome:
    state, name, node_id = draft.state, command.volume, command.node_id
    if not is_member(state, node_id):
        return not_found("node", node_id)
    if find_live_copy(state, name, node_id) is not None:
        return Done()
    volume = state.volumes.get(name)
    if volume is not None and volume.type != "local":
        return conflict(f"volume {name!r} is of type {volume.type}")
    if command.engine_name:
        key = copy_id(command.engine_name)
        unused = state.kept_copies.get(key) or state.discarded_copies.get(key)
        if volume is None or (unused is not None and unused.node_id == node_id):
            return conflict(f"the copy on node {node_id} is no longer the data of volume {name!r}")
        copy_record.make_live(draft, name, node_id, command.engine_name, line="")
        return Done()
    task = next((task for task in state.list_volume_users(name) if task.node_id == node_id and task.wanted), None)
    if task is None:
        return conflict(f"no container on node {node_id} mounts volume {name!r}")
    if volume is None or volume.node_id is None:
        # A user has deleted the volume by force, and its container starts again.
        provide_volumes(draft, state.specs[task.app, task.revision])
        bind_first(draft, task)
    elif volume.node_id == node_id:
        copy_record.expect_legacy(draft, name, node_id)
    else:
        copy_record.allow_new(draft, name, node_id)
    return Done()


def _switch(draft: Draft, volume: Volume, node_id: str, engine_name: str, *, line: str) -> None:
    """Make a copy the volume's data, and keep the data that it replaces.

    Without `engine_name` the copy was made below feature level 4, and its node claims it.
    """
    if volume.node_id is not None:
        home = find_live_copy(draft.state, volume.name, volume.node_id)
        if home is not None and home.status == "missing":
            _replace_waiting(draft, volume.name, volume.node_id)
        copy_record.retire(draft, volume, volume.node_id, "replaced")
    copy_record.retire(draft, volume, node_id, "replaced")
    draft.put(replace(volume, node_id=node_id))
    if engine_name:
        copy_record.make_live(draft, volume.name, node_id, engine_name, line=line)


def _replace_waiting(draft: Draft, volume: str, node_id: str) -> None:
    """Replace the tasks that wait for missing data. Their successors start at once, wherever the data is now."""
    for task in draft.state.list_volume_users(volume):
        if task.node_id == node_id and task.wanted and not task.is_ended_attempt and task.id in draft.state.tasks:
            forget(draft, task, recreate=True)

"""Automatic volume snapshots before app updates: requests them, records them, and prunes old ones.

A requested snapshot is *due* until the volume's node has taken it.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from consensus.apply import volume_copy_tracking, volume_group
from consensus.apply.draft import Draft
from consensus.commands import RecordUpdateSnapshot
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.pre_update_snapshot import UpdateSnapshot, UpdateSnapshots
from consensus.model.volume import BEFORE_UPDATE, Volume
from consensus.model.volume_copies import copy_id
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import AnyOutcome, Done, conflict
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.copy_records import find_live_copy, is_member, is_node_lost_or_removed, list_live_copies
from consensus.queries.volumes.update_snapshots import get_snapshot_limit, is_volume_in_use, list_update_snapshots
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.store.name_resolution import make_row_key
from consensus.store.state import State

_MAX_STEM_LENGTH = 45
"""Maximum length of a snapshot name's stem, so that with ``-before-`` and ten digits it fits 63 characters."""


def list_volumes_to_snapshot(state: State, app: App, specs: Iterable[AppSpec]) -> list[Volume]:
    """Return the volumes to snapshot when `app` is updated to `specs`.

    These are the volumes that it writes to and that are in a storage pool.
    """
    if not state.storage_pools or not get_snapshot_limit(state):
        return []
    return [
        volume for volume in list_volumes_written_by_workload(state, app.name, specs) if is_in_pool(state, volume.name)
    ]


def list_volumes_written_by_workload(state: State, owner: str, specs: Iterable[WorkloadSpec]) -> list[Volume]:
    """Return the local volumes with data to which an app or job writes if it has `specs`."""
    names: set[str] = set()
    for mount in (mount for spec in specs for mount in spec.all_volume_mounts if not mount.read_only):
        names.update(filter(mount.may_refer_to, state.volumes) if mount.per_replica else [mount.name])
    if (anonymous := state.app_volumes.get(owner)) is not None:
        names.update(mount.volume for slot in anonymous.slots.values() for mount in slot.used)
    return [
        volume
        for volume in filter(None, map(state.volumes.get, sorted(names)))
        if not volume.snapshot and (copy := find_live_copy(state, volume.name, volume.node_id)) and copy.status != "new"
    ]


def list_pre_hook_snapshot_volumes(state: State, app: App, specs: Sequence[AppSpec]) -> list[Volume]:
    """Return the volumes to snapshot before a `pre` hook, including the volumes of the apps that it depends on."""
    volumes = {volume.name: volume for volume in list_volumes_to_snapshot(state, app, specs)}
    seen, waiting = {app.name}, list(specs)
    while waiting:
        for dependency in waiting.pop().depends_on:
            if dependency.app not in seen and (other := state.apps.get(dependency.app)) is not None:
                seen.add(other.name)
                waiting.append(other.spec)
                covered = list_volumes_to_snapshot(state, other, [other.spec])
                volumes.update((volume.name, volume) for volume in covered if volume.namespace == app.spec.namespace)
    return [volumes[name] for name in sorted(volumes)]


def request_snapshot(
    draft: Draft, volume: Volume, app: App, revisions: tuple[int, ...], *, is_repair: bool, hook: str = ""
) -> None:
    """Request a snapshot, to be taken before any container of `revisions` writes to the volume.

    If `hook` is a deployment's id, the node takes the snapshot immediately, and that deployment's `pre` hook waits for
    it.
    """
    state = draft.state
    known = list_update_snapshots(state, volume.name)
    # An earlier update that never started a container has left the data as it was.
    is_repair = is_repair and all(each.is_repair for each in known if each.due_for and each.app == app.name)
    name = _generate_snapshot_name(draft, volume)
    others = [
        each for each in known if each.deploy or not each.due_for or (each.app != app.name and each.app in state.apps)
    ]
    due = UpdateSnapshot(name=name, app=app.name, due_for=revisions, is_repair=is_repair, hook=hook)
    _store_snapshot_records(draft, volume.name, [*others, due])


def request_deploy_snapshot(
    draft: Draft, volume: Volume, deploy: str, app: str, revision: int, *, is_repair: bool
) -> str:
    """Request an immediate snapshot for a stack deploy, and return its key. A container of `app` waits for it."""
    due = UpdateSnapshot(
        name=_generate_snapshot_name(draft, volume), app=app, due_for=(revision,), is_repair=is_repair, deploy=deploy
    )
    _store_snapshot_records(draft, volume.name, [*list_update_snapshots(draft.state, volume.name), due])
    return due.name


def cancel_pending_snapshot(draft: Draft, volume: str, name: str) -> None:
    _store_snapshot_records(
        draft, volume, [each for each in list_update_snapshots(draft.state, volume) if each.name != name]
    )


def _generate_snapshot_name(draft: Draft, volume: Volume) -> str:
    word = f"{strip_namespace(volume.name)[:_MAX_STEM_LENGTH]}-before-{draft.generate_id()}"
    return make_row_key(make_namespace_lookup(draft.state, "volumes"), volume.namespace, word)


def add_revisions_to_pending_snapshot(draft: Draft, volume: Volume, app: App, revisions: tuple[int, ...]) -> None:
    """Make containers of `revisions` also wait for a snapshot that was requested for the app's current revision.

    Such a snapshot may not have been taken yet if the app is stopped, for example.
    """
    extended = [
        replace(each, due_for=(app.revision, *revisions))
        if each.app == app.name and app.revision in each.due_for
        else each
        for each in list_update_snapshots(draft.state, volume.name)
    ]
    _store_snapshot_records(draft, volume.name, extended)


def record_snapshot_result(draft: Draft, command: RecordUpdateSnapshot) -> AnyOutcome:
    state, name = draft.state, command.name
    known = list_update_snapshots(state, command.volume)
    due = next((each for each in known if each.name == name and each.due_for), None)
    if due is None:
        return conflict(f"snapshot {strip_namespace(name)!r} is no longer due")
    others = [each for each in known if each is not due]
    if command.problem:
        _store_snapshot_records(draft, command.volume, [*others, replace(due, problem=command.problem)])
        return Done()
    if not command.engine_name:
        _store_snapshot_records(draft, command.volume, others)
        return Done()
    volume = state.volumes[command.volume]
    if volume.node_id != command.node_id:
        return conflict(f"volume {strip_namespace(volume.name)!r} is on node {volume.node_id} by now")
    if name in state.volumes or copy_id(command.engine_name) in state.discarded_copies:
        return conflict(f"the name of snapshot {strip_namespace(name)!r} is taken, or its data is being removed")
    snapshot = Volume(
        name=name,
        namespace=volume.namespace,
        size=volume.size,
        without_quota=volume.without_quota,
        labels={BEFORE_UPDATE: strip_namespace(due.app)},
        created_at_s=draft.time_s,
        node_id=command.node_id,
        cloned_from=volume.name,
        snapshot=True,
        migrations=volume.migrations,
    )
    draft.put(snapshot)
    volume_copy_tracking.record_live_copy(draft, name, command.node_id, command.engine_name, line=draft.generate_id())
    if due.deploy:
        # Drop the waiting container's own request, which would take another snapshot of the same data.
        others = [each for each in others if each.app != due.app or due.due_for[0] not in each.due_for or each.hook]
    _store_snapshot_records(draft, volume.name, [*others, replace(due, due_for=(), hook="", problem="")])
    _delete_unused_snapshots(draft, _list_expired_snapshots(draft.state, volume.name, due))
    return Done()


def _list_expired_snapshots(state: State, volume: str, new: UpdateSnapshot) -> list[str]:
    """Return the snapshots beyond the retention limit.

    Stack deploys and each app have separate limits, because one deploy takes several snapshots.
    """
    taken = [each for each in list_update_snapshots(state, volume) if not each.due_for]
    alike = (each for each in taken if bool(each.deploy) == bool(new.deploy))
    own = [each for each in alike if new.deploy or each.app == new.app or each.app not in state.apps]
    before_trouble = next((each for each in reversed(own) if not each.is_repair), None)
    return [each.name for each in own[: -max(1, get_snapshot_limit(state))] if each is not before_trouble]


def update_snapshots_on_volume_delete(draft: Draft, volume: Volume) -> None:
    """Update the snapshot records before a user deletes a volume or a snapshot.

    A volume's automatic snapshots are deleted with it. If the volume's data is unreachable, the data and the snapshots
    are retained instead. Snapshots that are in use become ordinary snapshots, so that they count against quotas when
    their use ends.
    """
    if volume.is_automatic_snapshot:
        _remove_snapshot_record(draft, volume)
    elif volume.name in draft.state.update_snapshots:
        copy = find_live_copy(draft.state, volume.name, volume.node_id)
        taken = [each.name for each in list_update_snapshots(draft.state, volume.name) if not each.due_for]
        for snapshot in [draft.state.volumes[name] for name in taken if is_volume_in_use(draft.state, name)]:
            draft.put(
                replace(snapshot, labels={key: text for key, text in snapshot.labels.items() if key != BEFORE_UPDATE})
            )
        if copy is not None and copy.status == "present" and not is_node_lost_or_removed(draft.state, copy.node_id):
            _delete_unused_snapshots(draft, taken)
        _store_snapshot_records(draft, volume.name, [])


def drop_snapshots_of_removed_node(draft: Draft, node_id: str) -> None:
    """Drop the automatic snapshots on a removed node. If its machine rejoins, they show up as retained data."""
    state = draft.state
    taken = sorted(each.name for row in state.update_snapshots.values() for each in row.snapshots if not each.due_for)
    _delete_unused_snapshots(draft, [name for name in taken if state.volumes[name].node_id == node_id])


def _delete_unused_snapshots(draft: Draft, names: Iterable[str]) -> None:
    for name in names:
        if not is_volume_in_use(draft.state, name):
            snapshot = draft.state.volumes[name]
            volume_group.remove_volume_from_group(draft, name, deleted=True)
            for copy in list_live_copies(draft.state, name):
                if copy.status == "present" and is_member(draft.state, copy.node_id):
                    volume_copy_tracking.discard(draft, snapshot, copy)
                else:
                    volume_copy_tracking.delete_live_copy_record(draft, copy)
            _remove_snapshot_record(draft, snapshot)
            draft.delete(Volume, name)


def _remove_snapshot_record(draft: Draft, snapshot: Volume) -> None:
    volume = snapshot.cloned_from or ""
    _store_snapshot_records(
        draft, volume, [each for each in list_update_snapshots(draft.state, volume) if each.name != snapshot.name]
    )


def _store_snapshot_records(draft: Draft, volume: str, snapshots: Sequence[UpdateSnapshot]) -> None:
    if snapshots:
        draft.put(UpdateSnapshots(volume, tuple(snapshots)))
    elif volume in draft.state.update_snapshots:
        draft.delete(UpdateSnapshots, volume)

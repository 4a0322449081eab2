"""Assigns volume data and hostnames when a stack deploy adopts (takes over) a running Compose project.

The project's node copies the project's data. These functions name those copies, and bind them to the stack's volumes.
"""

from msgspec.structs import replace

from consensus.apply import database_reports, volume_copy_tracking, volume_data_replacement
from consensus.apply.draft import Draft
from consensus.model.anonymous_volume import AnonymousMount, AppVolumes, SlotVolumes
from consensus.model.app import App
from consensus.model.compose_adoption import AdoptedVolume, Adoption
from consensus.model.stack_deploy import StackDeploy
from consensus.model.volume_copies import Undo, make_unique_engine_name
from consensus.queries.backups.restores import find_volume_key
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.copy_records import list_tasks_using_volume
from consensus.queries.volumes.volume_groups import (
    belongs_in_pool,
    can_have_pool,
    map_comounted_volumes,
    merge_policies,
    pair_with_local_volumes,
)
from consensus.store.state import State


def assign_engine_volume_names(draft: Draft, row: StackDeploy, adoption: Adoption) -> Adoption:
    """Choose the Docker volume name for each copy of the project's data, and whether it goes in the storage pool.

    This is decided as if the apps already existed, because moving the data later would restart them.
    """

    def find_key(name: str) -> str:
        return find_volume_key(draft.state, row.stack, name)

    anonymous = [(each.owner.app, find_key(each.name)) for each in adoption.volumes if each.owner is not None]
    for app in filter(None, row.objects.apps.values()):
        if app.database is not None:
            mounts = [replace(mount, name=find_key(mount.name)) for mount in app.volumes]
            database_reports.set_default_volume_policies(draft, replace(app, volumes=mounts))
    mounted = []
    for name, spec in (*row.objects.apps.items(), *row.objects.jobs.items()):
        if spec is not None:
            keys = [find_key(mount.name) for mount in spec.all_volume_mounts]
            keys += [key for app, key in anonymous if app == name]
            mounted.append((spec, pair_with_local_volumes(draft.state, spec, keys)[1].intersection(keys)))
    state, companions = draft.state, map_comounted_volumes(mounted)
    cluster_id = "" if state.cluster is None else state.cluster.id

    def name_copy(volume: AdoptedVolume) -> AdoptedVolume:
        key = find_key(volume.name)
        is_wanted = belongs_in_pool(state, key) or merge_policies(state, companions.get(key, [key])).copies > 1
        pooled = is_wanted and can_have_pool(state, adoption.node_id)
        return replace(
            volume,
            engine_name=make_unique_engine_name(cluster_id, adoption.node_id, key, draft.generate_id(), pooled=pooled),
        )

    return replace(adoption, volumes=tuple(map(name_copy, adoption.volumes)))


def explain_volume_bind_blocker(state: State, stack: str, adoption: Adoption) -> str:
    """Return why a volume cannot be bound to its copied data, or "" if all volumes can."""
    for each in adoption.volumes:
        volume = find_row_by_name(state, "volumes", stack, each.name)
        if volume is None or volume.type != "local" or volume.snapshot:
            return f"volume {each.name} is not a writable local volume"
        if users := list_tasks_using_volume(state, volume.name):
            return f"volume {each.name} is used by {users[0].id}"
    return ""


def bind_copied_data(draft: Draft, stack: str, adoption: Adoption) -> None:
    """Switch the volumes to their copied data. Their previous data is retained until a user deletes it."""
    undo = Undo(cause="the adoption of its compose project", index=draft.index, expires=False)
    for each in adoption.volumes:
        volume = find_row_by_name(draft.state, "volumes", stack, each.name)
        volume_data_replacement.swap_unused_volume_data(draft, volume, adoption.node_id, each.engine_name, undo)


def discard_incomplete_copies(draft: Draft, stack: str, adoption: Adoption) -> None:
    """Mark the incomplete copies for deletion by their node.

    This is safe: no container has mounted them, and the Compose project still has the data.
    """
    for each in adoption.volumes:
        key = find_volume_key(draft.state, stack, each.name)
        volume_copy_tracking.discard_staged_copy(draft, key, stack, adoption.node_id, each.engine_name)


def assign_anonymous_volumes(draft: Draft, stack: str, adoption: Adoption) -> None:
    """Assign the copied anonymous volumes to the new apps' replicas, before those replicas create empty volumes."""
    for each in adoption.volumes:
        app = None if each.owner is None else find_row_by_name(draft.state, "apps", stack, each.owner.app)
        if each.owner is None or app is None:
            continue
        known = draft.state.app_volumes.get(app.name) or AppVolumes(app=app.name)
        key = _make_slot_key(adoption, app, each.owner.slot)
        slot = known.slots.get(key) or SlotVolumes(since_s=draft.time_s)
        mount = AnonymousMount(each.owner.container, each.owner.path, find_volume_key(draft.state, stack, each.name))
        draft.put(replace(known, slots={**known.slots, key: replace(slot, used=(*slot.used, mount))}))
        draft.touched_apps.add(app.name)


def inherit_compose_hostnames(draft: Draft, stack: str, adoption: Adoption) -> None:
    """Give the stateful replicas the hostnames of the Compose containers that they replace."""
    for each in adoption.hostnames:
        if (app := find_row_by_name(draft.state, "apps", stack, each.app)) is not None:
            key = _make_slot_key(adoption, app, each.slot)
            draft.put_app(replace(app, hostnames={**app.hostnames, key: each.hostname}))


def _make_slot_key(adoption: Adoption, app: App, slot: int) -> str:
    return f"@{adoption.node_id}" if app.spec.is_global else str(slot)

"""Handles the replication and failover settings that a stack's files request for its volumes.

A deploy sets only the fields that the file mentions, so it deletes a volume replica only if the file specifies a lower
replica count.
"""

from collections.abc import Collection, Iterator
from typing import Any

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects, convert_or_note
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume import Volume
from consensus.model.volume_group import MIN_NODES_TO_FENCE, SYNC_INTERVAL_S, PolicyRequest, VolumePolicy
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.per_replica_volumes import OWNER
from consensus.queries.volumes.volume_groups import (
    belongs_in_pool,
    count_pool_capable_nodes,
    find_comounted_volumes,
    find_missing_database_policy,
    find_replication_policy,
    get_desired_copy_count,
    is_in_pool,
    list_volumes_with_data_on,
    make_default_policy,
)
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


def parse_volume_policy(value: Any, place: str, notes: list[DeployNote]) -> PolicyRequest | None:
    """Parse the volume policy `value` found at `place` in a file. If invalid, add to `notes` and return None."""
    request = convert_or_note(value, PolicyRequest, place, notes)
    problems = [] if request is None else list(request.problems())
    notes += [DeployNote(f"{place}.{field}", message, refused=True) for field, message in problems]
    return None if problems else request


def list_policy_changes(state: State, namespace: str, wanted: DesiredObjects) -> Iterator[tuple[Volume, PolicyRequest]]:
    """Yield the existing volumes whose policy differs from what the file asks for.

    A request for a database's volume is stored even if it equals the cluster's default, because the default for
    databases would otherwise override it.
    """
    unset = {key for key in _map_database_volumes(state, namespace, wanted) if key not in state.volume_policies}
    for volume, request in _list_existing_volumes(state, namespace, wanted):
        present = find_replication_policy(state, volume.name)
        is_changed = request.apply_to(present) != present or (volume.name in unset and request != PolicyRequest())
        if _supports_replication_policy(volume) and is_changed:
            yield volume, request


def to_policy_request(policy: VolumePolicy) -> PolicyRequest:
    """Convert a stored policy into the form that files use."""
    return PolicyRequest(
        copies=policy.copies,
        pooled=policy.pooled,
        max_loss=f"{policy.max_loss_s:.10g}s",
        failover=policy.failover,
        sync_interval=None if policy.sync_interval_s == SYNC_INTERVAL_S else f"{policy.sync_interval_s:.10g}s",
    )


def describe_policy_effects(
    state: State, namespace: str, wanted: DesiredObjects, *, dry_run: bool
) -> Iterator[DeployNote]:
    """Yield notes on the volume replicas that a deploy deletes, or keeps although the file omits them."""
    of_databases = _map_database_volumes(state, namespace, wanted)
    for volume, request in _list_existing_volumes(state, namespace, wanted):
        place, before = f"volume {strip_namespace(volume.name)}", find_replication_policy(state, volume.name)
        after = request.apply_to(before)
        has_own_replica = volume.name in of_databases or (before.auto_copies and request.pooled)
        implied = max(make_default_policy(state, volume.name).copies, 2 if has_own_replica else 1)
        if not _supports_replication_policy(volume):
            if after.needs_storage_pool and volume.type != "folder":
                yield DeployNote(
                    place, "gets no replicas and no pool: it already exists, and is a snapshot or not local"
                )
        elif problem := next(after.problems(), None):
            yield DeployNote(place, ": ".join(problem), refused=True)
        elif request.copies is None and before.copies > implied:
            command = f"hivemind volume update {format_for_command(volume.name, volume.namespace)} --copies 1"
            yield DeployNote(
                place, f"keeps its {before.copies} copies, which the file does not name; `{command}` removes them"
            )
        elif after.copies < before.copies:
            yield DeployNote(place, f"goes from {before.copies} copies to {after.copies}, as the file says")
        elif (
            dry_run
            and after.needs_storage_pool
            and not before.needs_storage_pool
            and _has_data_outside_pool(state, volume)
        ):
            # The update itself warns of that.
            yield DeployNote(
                place, f"its data moves into the storage pool{_describe_effect_on_volume_apps(state, volume)}"
            )


def _map_database_volumes(state: State, namespace: str, wanted: DesiredObjects) -> dict[str, str]:
    """Return the database that writes to each volume, by the volume's key."""
    homes = make_namespace_lookup(state, "volumes")
    return {
        find_or_make_row_key(homes, namespace, mount.name): app
        for app, spec in wanted.apps.items()
        if spec.database is not None
        for mount in spec.volumes
        if not (mount.read_only or mount.per_replica)
    }


def describe_database_replication(
    state: State, namespace: str, wanted: DesiredObjects, deployed: Collection[str]
) -> Iterator[DeployNote]:
    """Yield notes on the automatic replication of database volumes, or on why there is none.

    The cluster sets it up in `consensus.apply.database_reports.set_default_volume_policies`, and only for `deployed`:
    the apps that the plan creates or gives a new spec.
    """
    of_databases = _map_database_volumes(state, namespace, wanted)
    hosts = count_pool_capable_nodes(state, namespace) if of_databases else 0
    for key, app in of_databases.items():
        name, existing = strip_namespace(key), state.volumes.get(key)
        # A deploy also creates the volumes that are only mounted.
        volume = existing or wanted.volumes.get(name) or Volume(name=key, namespace=namespace, created_at_s=0.0)
        if not _supports_replication_policy(volume):
            continue
        request = wanted.volume_policies.get(name, PolicyRequest())
        default = find_missing_database_policy(state, key, volume, hosts)
        if not hosts:
            message = (
                f"no node can have a storage pool, which database {app} needs for replication and point-in-time"
                " recovery"
            )
        elif default is None or request != PolicyRequest():
            message = _describe_own_policy(state, key, app, request, hosts)
        elif app not in deployed:
            message = _describe_unapplied_default(state, namespace, app, default)
        elif existing is None and wanted.settings is not None and app in wanted.settings.databases:
            # For a new added database, the pool is no surprise.
            message = ""
        else:
            message = _describe_applied_default(state, app, default)
        if message:
            yield DeployNote(f"volume {name}", message)


def _describe_own_policy(state: State, key: str, app: str, request: PolicyRequest, hosts: int) -> str:
    policy = request.apply_to(find_replication_policy(state, key))
    if not policy.needs_storage_pool:
        advice = "give it `x-hivemind: {copies: 2}`, or `{pooled: true}`"
        return f"has settings of its own, without the storage pool that {app} needs: {advice}"
    is_single = get_desired_copy_count(state, key) == 1 and not policy.auto_copies
    if request.copies is None and hosts >= MIN_NODES_TO_FENCE and is_single:
        # Only advise, because earlier versions did not record who chose the number of copies.
        advice = "give it `x-hivemind: {copies: 2}`, or `{copies: 1}` to leave it so"
        return f"has no replica on another node, so {app} does not survive the loss of its node: {advice}"
    return ""


def _describe_applied_default(state: State, app: str, default: VolumePolicy) -> str:
    message = f"gets {_describe_protection(default)}, as {app} is a database"
    if default.copies == 1:
        message += f"; a replica is added automatically once there are {MIN_NODES_TO_FENCE} nodes with a pool"
    return message + _describe_move_into_pool(state, default.volume)


def _describe_unapplied_default(state: State, namespace: str, app: str, default: VolumePolicy) -> str:
    key = default.volume
    copies = max(get_desired_copy_count(state, key), find_replication_policy(state, key).copies)
    if belongs_in_pool(state, key) and copies >= default.copies:
        return ""
    option = f"--copies {default.copies}" if default.copies > 1 else "--pooled"
    return (
        f"is not protected as a database's volume, and stays so because this deploy does not update {app}."
        f" With `hivemind volume update {format_for_command(key, namespace)} {option}`, or the next update of {app},"
        f" it gets {_describe_protection(default)}{_describe_move_into_pool(state, key)}"
    )


def _describe_protection(policy: VolumePolicy) -> str:
    return f"the storage pool{f' and {policy.copies} copies' if policy.copies > 1 else ''}"


def _describe_move_into_pool(state: State, key: str) -> str:
    volume = state.volumes.get(key)
    if volume is None or find_replication_policy(state, key).needs_storage_pool:
        return ""
    if not _has_data_outside_pool(state, volume):
        return ""
    return f"; its data moves into the pool{_describe_effect_on_volume_apps(state, volume)}"


def _describe_effect_on_volume_apps(state: State, volume: Volume) -> str:
    users = (
        task for name in find_comounted_volumes(state, volume.name) for task in state.list_tasks_mounting_volume(name)
    )
    return ", which restarts its apps once" if any(users) else " before its apps start"


def _supports_replication_policy(volume: Volume) -> bool:
    return volume.type == "local" and not volume.snapshot


def _has_data_outside_pool(state: State, volume: Volume) -> bool:
    """Return whether the volume has data outside the storage pool."""
    has_data = volume.node_id is not None and bool(list_volumes_with_data_on(state, [volume.name], volume.node_id))
    return has_data and not is_in_pool(state, volume.name)


def _list_existing_volumes(
    state: State, namespace: str, wanted: DesiredObjects
) -> Iterator[tuple[Volume, PolicyRequest]]:
    """Yield the file's existing volumes, including per-replica volumes, each with its requested policy."""
    homes = make_namespace_lookup(state, "volumes")
    for name in wanted.volumes:
        if (volume := state.volumes.get(find_or_make_row_key(homes, namespace, name))) is not None:
            yield volume, wanted.volume_policies.get(name, PolicyRequest())
    requests = {
        (app, mount.name): mount.policy or PolicyRequest()
        for app, spec in wanted.apps.items()
        for mount in spec.all_volume_mounts
        if mount.per_replica
    }
    for key in state.find(secondary_indexes.VOLUMES_BY_STEM, *((namespace, stem) for _, stem in requests)):
        volume, stem = state.volumes[key], strip_namespace(key).rpartition("-")[0]
        request = requests.get((volume.labels.get(OWNER, ""), stem))
        if request is not None and strip_namespace(key) not in wanted.volumes:
            yield volume, request

"""Handles the replication and failover settings that a stack's files request for its volumes.

A deploy sets only the fields that the file mentions, so it deletes a volume replica only if the file specifies a lower
replica count.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects, convert_or_note
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume import Volume
from consensus.model.volume_group import MIN_NODES_TO_FENCE, SYNC_INTERVAL_S, PolicyRequest, VolumePolicy
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.per_replica_volumes import OWNER
from consensus.queries.volumes.volume_groups import (
    count_pool_capable_nodes,
    find_comounted_volumes,
    find_replication_policy,
    get_desired_copy_count,
    is_in_pool,
    list_volumes_with_data_on,
    make_database_policy,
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
    """Yield the existing volumes whose policy differs from what the file asks for."""
    for volume, request in _list_existing_volumes(state, namespace, wanted):
        present = find_replication_policy(state, volume.name)
        if _supports_replication_policy(volume) and request.apply_to(present) != present:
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
    yield from _describe_database_replication(state, namespace, wanted, of_databases)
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


def _describe_database_replication(
    state: State, namespace: str, wanted: DesiredObjects, of_databases: Mapping[str, str]
) -> Iterator[DeployNote]:
    """Yield notes on the automatic replication of database volumes, or on why there is none.

    The cluster sets it up in `consensus.apply.database_reports.set_default_volume_policies`.
    """
    hosts = count_pool_capable_nodes(state, namespace) if of_databases else 0
    for key, app in of_databases.items():
        place, existing = f"volume {strip_namespace(key)}", state.volumes.get(key)
        volume, request = (
            existing or wanted.volumes.get(strip_namespace(key)),
            wanted.volume_policies.get(strip_namespace(key)),
        )
        if volume is not None and not _supports_replication_policy(volume):
            continue
        if not hosts:
            yield DeployNote(
                place,
                f"no node can have a storage pool, which database {app} needs for replication and point-in-time"
                " recovery",
            )
        elif request is not None or key in state.volume_policies:
            asked = request or PolicyRequest()
            policy = asked.apply_to(find_replication_policy(state, key))
            is_single = get_desired_copy_count(state, key) == 1 and not policy.auto_copies
            if not policy.needs_storage_pool:
                advice = "give it `x-hivemind: {copies: 2}`, or `{pooled: true}`"
                yield DeployNote(place, f"has settings of its own, without the storage pool that {app} needs: {advice}")
            elif asked.copies is None and hosts >= MIN_NODES_TO_FENCE and is_single:
                # Only advise, because earlier versions did not record who chose the number of copies.
                advice = "give it `x-hivemind: {copies: 2}`, or `{copies: 1}` to leave it so"
                yield DeployNote(
                    place, f"has no replica on another node, so {app} does not survive the loss of its node: {advice}"
                )
        elif existing is not None or wanted.settings is None or app not in wanted.settings.databases:
            # For a new added database, the pool is no surprise.
            before = find_replication_policy(state, key)
            copies = make_database_policy(state, key, hosts).copies
            message = f"gets the storage pool{f' and {copies} copies' if copies > 1 else ''}, as {app} is a database"
            if copies == 1:
                message += f"; a replica is added automatically once there are {MIN_NODES_TO_FENCE} nodes with a pool"
            if existing is not None and not before.needs_storage_pool and _has_data_outside_pool(state, existing):
                message += f"; its data moves into the pool{_describe_effect_on_volume_apps(state, existing)}"
            yield DeployNote(place, message)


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

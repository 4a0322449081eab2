"""Warnings about the limits of a volume's replication, and about the side effects of a new policy."""

from collections.abc import Collection, Iterator, Sequence

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.model.volume_group import MIN_NODES_TO_FENCE, SYNC_INTERVAL_S
from consensus.model.workload import WorkloadSpec
from consensus.queries.volumes.architecture_warnings import (
    find_architecture,
    has_different_architecture,
    is_used_by_postgres,
)
from consensus.queries.volumes.copy_records import is_member, list_tasks_using_volume
from consensus.queries.volumes.durable_responses import needs_synchronous_replication
from consensus.queries.volumes.volume_groups import (
    can_have_pool,
    explain_unfenceable_replica,
    find_replication_policy,
    is_in_pool,
    list_connected_volume_sets,
    list_volumes_with_data_on,
    map_comounted_volumes,
    merge_policies,
)
from consensus.store.state import State

_MANUAL_FAILOVER_HINT = "so a replica takes over only with `hivemind volume promote`"


def warn_of_replication_policy(state: State, volume: Volume, *, sees_nodes: bool) -> list[str]:
    """Return the warnings about a volume whose replication policy was just set.

    Unless `sees_nodes` is true, the warnings reveal neither the number of nodes nor their problems.
    """
    own = find_replication_policy(state, volume.name)
    if volume.type != "local" or not (own.needs_storage_pool or state.volume_policies):
        return []
    mounted = list_connected_volume_sets(state, [volume.name])
    companions = map_comounted_volumes(mounted).get(volume.name, frozenset({volume.name}))
    merged = merge_policies(state, companions)
    if merged.copies == 1 and not own.pooled:
        return []
    affected = companions if merged.copies > 1 else frozenset({volume.name})
    specs = [spec for spec, names in mounted if not names.isdisjoint(affected)]
    warnings = list(_warn_of_nodes_without_pool(state, volume, merged.copies, sees_nodes=sees_nodes))
    if merged.copies > 1:
        warnings += _warn_of_co_mounted_volumes(state, volume, affected)
        warnings += _warn_of_architecture_mismatch(state, volume, affected, specs)
        if own.sync_interval_s > SYNC_INTERVAL_S and needs_synchronous_replication(state, volume.namespace, affected):
            warnings.append("sync_interval: it has no effect with durable responses or a managed database")
        elif own.sync_interval_s > merged.sync_interval_s:
            warnings.append(f"sync_interval: a volume that is mounted with this one has {merged.sync_interval_s:g} s")
        if apps := sorted(strip_namespace(spec.name) for spec in specs if isinstance(spec, AppSpec) and spec.is_global):
            warnings.append(
                f"copies: {apps[0]} is a global app with separate data on each node, which is not replicated"
            )
        elif merged.failover == "auto":
            warnings += _warn_of_manual_failover(state, specs)
    return [*warnings, *_warn_of_restart_for_pool_move(state, volume, affected)]


def warn_of_unenforced_size(state: State, name: str) -> list[str]:
    """Return a warning if a node may ignore the size limit of the volume `name`."""
    volume = state.volumes.get(name)
    if volume is None or volume.type != "local" or volume.size is None or volume.without_quota == "refuse":
        return []
    if find_replication_policy(state, name).needs_storage_pool or is_in_pool(state, name):
        return []
    return [
        "size: outside the storage pool, the limit is enforced only on a file system with project quotas;"
        f" `hivemind volume update {format_for_command(name, volume.namespace)} --pooled` moves the"
        " volume into the pool"
    ]


def _warn_of_nodes_without_pool(state: State, volume: Volume, copies: int, *, sees_nodes: bool) -> Iterator[str]:
    field, home = "copies" if copies > 1 else "pooled", volume.node_id
    if home is not None and not is_in_pool(state, volume.name) and not can_have_pool(state, home):
        report = state.storage_pools.get(home) if sees_nodes else None
        cause = "" if report is None else f" ({report.problem})"
        yield (
            f"{field}: node {home} cannot have a storage pool{cause}, so the data stays outside of it, without replicas"
        )
        return
    tenant = state.find_required_tenant_label(volume.namespace)
    nodes = (
        node
        for node in state.nodes.values()
        if node.status is not NodeStatus.LEFT and node.is_dedicated_to_tenant(tenant)
    )
    able = sum(can_have_pool(state, node.id) for node in nodes)
    if able >= copies:
        return
    if sees_nodes:
        number = f"only {able} node{'s' * (able > 1)}" if able else "no node"
        cause = f"{number} can have a storage pool (`hivemind doctor` on a node says why it cannot)"
    else:
        cause = "too few nodes can have a storage pool"
    effect = f"has fewer than {copies} copies" if copies > 1 else "stays outside of it"
    yield f"{field}: {cause}, so the volume {effect} for now"


def _warn_of_co_mounted_volumes(state: State, volume: Volume, companions: Collection[str]) -> Iterator[str]:
    own, others = find_replication_policy(state, volume.name), sorted(set(companions) - {volume.name})
    merged = merge_policies(state, companions)
    if merged.copies > own.copies:
        yield (
            f"copies: the volume has {merged.copies}, because it is mounted together with"
            f" {strip_namespace(merged.volume)}"
        )
    elif fewer := [
        strip_namespace(name) for name in others if find_replication_policy(state, name).copies < own.copies
    ]:
        yield f"copies: the volumes that are mounted together with this one get {own.copies}, too: {', '.join(fewer)}"


def _warn_of_architecture_mismatch(
    state: State, volume: Volume, volumes: Collection[str], specs: Sequence[WorkloadSpec]
) -> Iterator[str]:
    others = [each for each in state.nodes if each != volume.node_id and can_have_pool(state, each)]
    if (
        others
        and all(has_different_architecture(state, volume.node_id, each) for each in others)
        and is_used_by_postgres(state, volumes, specs)
    ):
        yield (
            f"copies: no other node is {find_architecture(state, volume.node_id)}, and PostgreSQL's indexes may not be"
            " portable: run `REINDEX DATABASE` after each failover or move"
        )


def _warn_of_manual_failover(state: State, specs: Sequence[WorkloadSpec]) -> Iterator[str]:
    if sum(is_member(state, node_id) for node_id in state.nodes) < MIN_NODES_TO_FENCE:
        yield f"failover: the cluster has fewer than {MIN_NODES_TO_FENCE} nodes, {_MANUAL_FAILOVER_HINT}"
    for name, reason in sorted({(strip_namespace(spec.name), explain_unfenceable_replica(spec)) for spec in specs}):
        if reason:
            yield f"failover: {name} {reason} and cannot be fenced, {_MANUAL_FAILOVER_HINT}"


def _warn_of_restart_for_pool_move(state: State, volume: Volume, affected: Collection[str]) -> Iterator[str]:
    if volume.node_id is None or not can_have_pool(state, volume.node_id):
        return
    outside = [
        name for name in list_volumes_with_data_on(state, affected, volume.node_id) if not is_in_pool(state, name)
    ]
    users = (task for name in outside for task in list_tasks_using_volume(state, name))
    apps = {strip_namespace(task.app) for task in users if not task.run and task.node_id is not None}
    if apps:
        names = ", ".join(sorted(apps))
        yield f"the data moves into the storage pool of node {volume.node_id}, which restarts {names} once"

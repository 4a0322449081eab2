"""Computes the extra storage that volume mirrors and in-use automatic snapshots add to a tenant's quota usage.

The index in `consensus.store.quota_usage` counts each volume once. A volume's number of copies also depends on the
volumes mounted with it and on the cluster's default, so it is computed on demand. The index omits automatic snapshots,
because the cluster deletes them. Snapshots that are in use cannot be deleted, so they are counted here.
"""

from collections.abc import Collection, Iterator

from consensus.model.tenant import NO_USAGE, RequestedResources, Tenant
from consensus.model.workload import WorkloadSpec
from consensus.queries.volumes.volume_groups import (
    SpecWithVolumes,
    find_replication_policy,
    list_connected_volume_sets,
    make_default_policy,
    map_comounted_volumes,
    pair_with_local_volumes,
)
from consensus.store import secondary_indexes
from consensus.store.quota_usage import compute_row_usage, compute_tenant_usage, compute_volume_usage
from consensus.store.state import State


def compute_tenant_quota_usage(state: State, tenant: Tenant) -> RequestedResources:
    """Return the tenant's total usage for quota checks, counting every copy of each volume."""
    further = NO_USAGE
    for name, copies in map_desired_copy_counts(state, frozenset(tenant.namespaces)).items():
        further += compute_row_usage(state, "volumes", name)[1].multiply(copies - 1)
    for name in _list_automatic_snapshots_in_use(state, frozenset(tenant.namespaces)):
        further += compute_volume_usage(state.volumes[name])
    return compute_tenant_usage(state, tenant) + further.with_defaults(tenant.defaults)


def map_desired_copy_counts(state: State, namespaces: Collection[str]) -> dict[str, int]:
    """Return the desired number of copies of each replicated volume in `namespaces`.

    The result is correct even before the leader has formed the volume groups.
    """
    names = state.find(secondary_indexes.COPYING_POLICIES, None, *namespaces)
    if make_default_policy(state, "").copies > 1:
        names += state.find(secondary_indexes.UNBOUND_VOLUMES, *namespaces)
    own = (name for name in names if state.volumes[name].namespace in namespaces)
    asked = {name: copies for name in own if (copies := find_replication_policy(state, name).copies) > 1}
    if not asked:
        return {}
    companions = map_comounted_volumes(
        list_connected_volume_sets(state, asked, _list_upcoming_mounts(state, namespaces))
    )
    counts: dict[str, int] = {}
    for name, copies in asked.items():
        if counts.get(name, 1) < copies:
            counts.update(dict.fromkeys(companions.get(name, (name,)), copies))
    return {name: copies for name, copies in counts.items() if state.volumes[name].namespace in namespaces}


def _list_automatic_snapshots_in_use(state: State, namespaces: Collection[str]) -> set[str]:
    """Return the automatic snapshots in `namespaces` that an app, job or backup schedule uses.

    All revisions that a deployment could end with are counted up front, because its later steps are never refused.
    """
    if not state.storage_pools:
        return set()
    return {name for name in state.find(secondary_indexes.AUTOMATIC_SNAPSHOTS, *namespaces) if _is_in_use(state, name)}


def _is_in_use(state: State, volume: str) -> bool:
    specs: list[WorkloadSpec] = [state.jobs[key].spec for key in state.find_rows_mounting("jobs", [volume])]
    specs += (state.apps[key].spec for key in state.find_rows_mounting("apps", [volume]))
    for name, revision in state.find_rows_mounting("specs", [volume]):
        if (app := state.apps.get(name)) is None:
            continue
        revisions = [] if app.standby is None else [app.standby.revision]
        if (deployment := state.find_active_deployment(app)) is not None:
            revisions += [deployment.old_revision, *deployment.new_revisions]
        if revision in revisions:
            specs.append(state.specs[name, revision])
    is_mounted = any(mount.name == volume for spec in specs for mount in spec.all_volume_mounts)
    return is_mounted or bool(state.list_backup_schedules(volume))


def _list_upcoming_mounts(state: State, namespaces: Collection[str]) -> Iterator[SpecWithVolumes]:
    """Yield the volumes that the new revisions of running deployments mount.

    They are counted up front, because a deployment's later steps are never refused.
    """
    for name in state.changing_apps:
        app = state.apps[name]
        deployment = state.find_active_deployment(app) if app.spec.namespace in namespaces else None
        for revision in () if deployment is None else deployment.new_revisions:
            if (spec := state.specs.get((name, revision))) is not None:
                yield pair_with_local_volumes(state, spec.resolve_for_replica(1))

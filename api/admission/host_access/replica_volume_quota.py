"""Checks a tenant's storage quota for per-replica volumes before those volumes exist.

The leader creates the volumes when it schedules the replicas, and a quota must not block that step.
"""

from api.http.errors import Conflict
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.tenant import RequestedResources, describe_exceeded_quotas
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.mirror_quota import compute_tenant_quota_usage
from consensus.queries.volumes.volume_groups import get_desired_copy_count, make_default_policy
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


def check_replica_volume_quota(state: State, spec: AppSpec) -> None:
    """Raise Conflict if `spec` needs more per-replica volumes than before, and they exceed the tenant's quota."""
    tenant = state.find_tenant(spec.namespace)
    if tenant is None or tenant.resource_quotas.storage_limit is None or not spec.has_per_replica_volumes:
        return
    key = find_or_make_row_key(make_namespace_lookup(state, "apps"), spec.namespace, strip_namespace(spec.name))
    names = state.find(secondary_indexes.APPS_WITH_OWN_VOLUMES, *tenant.namespaces)
    coming = {name: _count_missing_volume_copies(state, state.apps[name].spec) for name in names}
    before, wanted = coming.pop(key, 0), _count_missing_volume_copies(state, spec)
    if wanted <= before:
        return
    used, more = (
        compute_tenant_quota_usage(state, tenant),
        RequestedResources(without_size=wanted + sum(coming.values())),
    )
    if exceeded := describe_exceeded_quotas(used, used + more.with_defaults(tenant.defaults), tenant.resource_quotas):
        raise Conflict(f"volumes: those with per_replica exceed a quota of tenant {tenant.id!r}: {exceeded}")


def _count_missing_volume_copies(state: State, spec: AppSpec) -> int:
    """Return how many volume copies would still have to be created if the app scaled to its maximum replicas."""
    names = {strip_namespace(mount.name) for mount in spec.all_volume_mounts if mount.per_replica}
    own = state.find(secondary_indexes.VOLUMES_BY_STEM, *((spec.namespace, name) for name in names))
    present = sum(1 <= int(key.rpartition("-")[2]) <= spec.max_replicas for key in own)
    # The number of copies comes from the mounts, the cluster's default, or a volume that all replicas share.
    homes = make_namespace_lookup(state, "volumes")
    shared = [
        find_or_make_row_key(homes, spec.namespace, strip_namespace(each.name))
        for each in spec.all_volume_mounts
        if not each.per_replica
    ]
    default = make_default_policy(state, "").copies
    asked = ((mount.policy and mount.policy.copies) or default for mount in spec.all_volume_mounts if mount.per_replica)
    copies = max(*asked, *(get_desired_copy_count(state, name) for name in shared), 1)
    return (len(names) * spec.max_replicas - present) * copies

"""Counts the volumes of single replicas for the storage quota before they exist.

The leader creates them when it places the replicas, and a quota must not stop that.
"""

from __future__ import annotations

from api.http.errors import Conflict
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import short
from consensus.model.tenant import Use, excess
from consensus.queries.mirror_quota import count_tenant_use
from consensus.queries.namespaces import map_namespaces
from consensus.queries.volume_groups import count_copies, make_default_policy
from consensus.store import lookups
from consensus.store.names import find_or_make_key
from consensus.store.state import State


def refuse_replica_volumes(state: State, spec: AppSpec) -> None:
    """Raise Conflict if the replicas of `spec` need more volumes than before, and the tenant has no room for them."""
    tenant = state.find_tenant(spec.namespace)
    if tenant is None or tenant.resource_quotas.storage_limit is None or not spec.has_own_volumes:
        return
    key = find_or_make_key(map_namespaces(state, "apps"), spec.namespace, short(spec.name))
    names = state.find(lookups.APPS_WITH_OWN_VOLUMES, *tenant.namespaces)
    coming = {name: _count_missing(state, state.apps[name].spec) for name in names}
    before, wanted = coming.pop(key, 0), _count_missing(state, spec)
    if wanted <= before:
        return
    used, more = count_tenant_use(state, tenant), Use(without_size=wanted + sum(coming.values()))
    if exceeded := excess(used, used + more.with_defaults(tenant.defaults), tenant.resource_quotas):
        raise Conflict(f"volumes: those with per_replica exceed a quota of tenant {tenant.id!r}: {exceeded}")


def _count_missing(state: State, spec: AppSpec) -> int:
    """Return how many volumes, with their copies, are yet to be created if the app has as many replicas as it may."""
    names = {short(mount.name) for mount in spec.all_volumes if mount.per_replica}
    own = state.find(lookups.VOLUMES_BY_STEM, *((spec.namespace, name) for name in names))
    present = sum(1 <= int(key.rpartition("-")[2]) <= spec.most_replicas for key in own)
    # They get the copies of their mounts, the cluster's default, or those of a volume that all replicas mount.
    homes = map_namespaces(state, "volumes")
    shared = [
        find_or_make_key(homes, spec.namespace, short(each.name)) for each in spec.all_volumes if not each.per_replica
    ]
    default = make_default_policy(state, "").copies
    asked = ((mount.policy and mount.policy.copies) or default for mount in spec.all_volumes if mount.per_replica)
    copies = max(*asked, *(count_copies(state, name) for name in shared), 1)
    return (len(names) * spec.most_replicas - present) * copies

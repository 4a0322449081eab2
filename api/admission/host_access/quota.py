"""Counts the volumes of single replicas for the storage quota before they exist.

The leader creates them when it places the replicas, and a quota must not stop that.
"""

from __future__ import annotations

from api.http.errors import Conflict
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import short
from consensus.model.tenant import Use
from consensus.queries.namespaces import map_homes
from consensus.store.names import find_or_make_key
from consensus.store.state import State
from consensus.store.tenancy import describe_overdraft


def refuse_replica_volumes(state: State, spec: AppSpec) -> None:
    """Raise Conflict if the replicas of `spec` need more volumes than before, and the tenant has no room for them."""
    tenant = state.find_tenant(spec.namespace)
    if tenant is None or tenant.resource_quotas.storage_limit is None or not spec.has_own_volumes:
        return
    key = find_or_make_key(map_homes(state, "apps"), spec.namespace, short(spec.name))
    coming = {
        name: _count_missing(state, app.spec)
        for name, app in state.apps.items()
        if app.spec.namespace in tenant.namespaces and app.spec.has_own_volumes
    }
    before, wanted = coming.pop(key, 0), _count_missing(state, spec)
    if wanted > before and (
        exceeded := describe_overdraft(state, spec.namespace, Use(without_size=wanted + sum(coming.values())))
    ):
        raise Conflict(f"volumes: those with per_replica exceed a quota of tenant {tenant.id!r}: {exceeded}")


def _count_missing(state: State, spec: AppSpec) -> int:
    """Return how many volumes are yet to be created if the app has as many replicas as it may."""
    names = {short(mount.name) for mount in spec.all_volumes if mount.per_replica}
    own = (short(name).rpartition("-") for name, row in state.volumes.items() if row.namespace == spec.namespace)
    present = sum(name in names and slot.isdecimal() and 1 <= int(slot) <= spec.most_replicas for name, _, slot in own)
    return len(names) * spec.most_replicas - present

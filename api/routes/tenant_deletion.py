"""Plans the cascading deletion of everything in a tenant's namespaces."""

from __future__ import annotations

from collections.abc import Iterator

from api.dispatch.batch import Operation
from consensus.model.namespace import strip_namespace
from consensus.model.tenant import Tenant
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.store.state import State
from consensus.store.tables import find_namespace, list_keys

_PATHS = {"secrets": "security/secrets", "config_files": "config-files", "pipelines": "cicd/pipelines"}
_TABLES = ("pipelines", "apps", "jobs", "services", "secrets", "config_files", "certificates")
_DATA_TABLES = ("backup_schedules", "volumes")
assert {*_TABLES, *_DATA_TABLES} == NAMED_TABLES, "deletions would leave something behind"


def plan_tenant_deletions(state: State, tenant: Tenant, *, volumes: bool) -> Iterator[Operation]:
    """Yield the DELETE operations for a tenant's objects, in an order that the cluster accepts.

    Services that belong to apps are skipped, because they are deleted with their apps.
    """
    tables = _TABLES + _DATA_TABLES if volumes else _TABLES
    for table in tables:
        keys = list_keys(state, table, *tenant.namespaces)
        if table == "volumes":
            # Delete automatic snapshots first. Deleting their volume removes them too, so a later deletion of them
            # would fail the batch.
            keys.sort(key=lambda key: not state.volumes[key].is_automatic_snapshot)
        for key in keys:
            namespace = find_namespace(state, table, key)
            if table == "services" and state.apps_by_service.get(key):
                continue
            force = "&force=true" if table == "volumes" else ""
            path = _PATHS.get(table, table.replace("_", "-"))
            yield Operation("DELETE", f"/{path}/{strip_namespace(key)}?namespace={namespace}{force}")
    for key in list_keys(state, "kept_copies", *tenant.namespaces) if volumes else ():
        yield Operation("DELETE", f"/kept-copies/{key}")

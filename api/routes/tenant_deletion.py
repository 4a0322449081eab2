"""Plans the cascading deletion of everything in a tenant's namespaces."""

from __future__ import annotations

from collections.abc import Iterator

from api.dispatch.batch import Operation
from consensus.model.namespace import strip_namespace
from consensus.model.tenant import Tenant
from consensus.queries.namespace_contents import list_contents
from consensus.queries.volumes.data_transfers import keeps_site_files
from consensus.store.state import State
from consensus.store.tables import find_namespace, select_tables

_PATHS = {"secrets": "security/secrets", "config_files": "config-files", "pipelines": "cicd/pipelines"}
_ORDER = (
    *("pipelines", "apps", "jobs", "services", "secrets", "config_files", "certificates"),
    # Deleting a volume also deletes some of its kept copies, so a later deletion of those would fail the batch.
    *("backup_schedules", "kept_copies", "volumes"),
)
assert {*_ORDER} == {*select_tables("object", "data")}, "deletions would leave something behind"


def plan_tenant_deletions(state: State, tenant: Tenant, *, volumes: bool) -> Iterator[Operation]:
    """Yield the DELETE operations for a tenant's objects, in an order that the cluster accepts.

    Services that belong to apps are skipped, because they are deleted with their apps.
    """
    contents = list_contents(state, *tenant.namespaces, lifetimes=("object", "data") if volumes else ("object",))

    def rank(row: tuple[str, str]) -> tuple[int, bool]:
        # Automatic snapshots go before their volume, which would delete them too.
        return _ORDER.index(row[0]), row[0] == "volumes" and not state.volumes[row[1]].is_automatic_snapshot

    for table, key in sorted(contents, key=rank):
        if table == "services" and state.apps_by_service.get(key):
            continue
        path, namespace = _PATHS.get(table, table.replace("_", "-")), find_namespace(state, table, key)
        query = "&force=true" if table == "volumes" else ""
        if table == "apps" and volumes and keeps_site_files(state, state.apps[key].spec.namespace):
            query = "&discard_files=true"
        yield Operation("DELETE", f"/{path}/{strip_namespace(key)}?namespace={namespace}{query}")

"""The cascading deletion of a tenant and everything in its namespaces."""

from collections.abc import Iterator

from api.dispatch.batch import Operation, run_atomically
from api.dispatch.call import Call
from api.http.errors import Conflict, NotFound, Overtaken, to_api_error
from consensus.commands import DeleteTenant
from consensus.log.feature_levels import NAMESPACE_OWNERSHIPS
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


async def delete_tenant_with_contents(call: Call, tenant: Tenant, *, volumes: bool) -> None:
    """Delete a tenant and its objects atomically, and its data only with `volumes`.

    Raises:
        Overtaken: the tenant or its contents have changed meanwhile, so the deletion must be planned again.
        ApiError: the deletion was refused.
    """
    # A namespace that moves to another tenant meanwhile must keep its contents.
    call.require_row_unchanged("tenants", tenant.id)
    operations = list(plan_tenant_deletions(call.state, tenant, volumes=volumes))
    with_data = volumes and call.state.feature_level >= NAMESPACE_OWNERSHIPS
    command = DeleteTenant(tenant_id=tenant.id, kept=not volumes, with_data=with_data)
    try:
        if operations:
            titles = [*(each.path.partition("?")[0] for each in operations), f"/tenants/{tenant.id}"]
            await run_atomically(call, operations, titles=titles, last=[command])
        else:
            await call.propose(command)
    except Exception as error:
        if isinstance(to_api_error(error), Conflict | NotFound):
            _refuse_wider_deletion(call.state, tenant)
            if list(plan_tenant_deletions(call.state, tenant, volumes=volumes)) != operations:
                raise Overtaken(f"the contents of tenant {tenant.id!r} have changed meanwhile") from error
        raise


def _refuse_wider_deletion(state: State, tenant: Tenant) -> None:
    """Raise Conflict if another attempt would delete a namespace that `tenant` did not have."""
    current = state.tenants.get(tenant.id, tenant)
    known = tenant.namespaces if current.created_at_s == tenant.created_at_s else []
    if added := [name for name in current.namespaces if name not in known]:
        raise Conflict(
            f"tenant {tenant.id!r} has received namespace {', '.join(added)} meanwhile, so nothing was deleted; to"
            " delete those contents too, repeat the request"
        )


def plan_tenant_deletions(state: State, tenant: Tenant, *, volumes: bool) -> Iterator[Operation]:
    """Yield the DELETE operations for a tenant's objects, in an order that the cluster accepts.

    Services that were created for apps are skipped, because they are deleted with their apps.
    """
    contents = list_contents(state, *tenant.namespaces, lifetimes=("object", "data") if volumes else ("object",))

    def rank(row: tuple[str, str]) -> tuple[int, bool]:
        # Automatic snapshots go before their volume, which would delete them too.
        return _ORDER.index(row[0]), row[0] == "volumes" and not state.volumes[row[1]].is_automatic_snapshot

    for table, key in sorted(contents, key=rank):
        if table == "services" and state.apps_by_service.get(key) and not state.services[key].own:
            continue
        path, namespace = _PATHS.get(table, table.replace("_", "-")), find_namespace(state, table, key)
        query = "&force=true" if table == "volumes" else ""
        if table == "apps" and volumes and keeps_site_files(state, state.apps[key].spec.namespace):
            query = "&discard_files=true"
        yield Operation("DELETE", f"/{path}/{strip_namespace(key)}?namespace={namespace}{query}")

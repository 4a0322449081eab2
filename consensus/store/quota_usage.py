"""Pure functions that compute the resource usage of namespaces and tenants, for quota checks.

Usage is computed from specs, not from running containers. So a rolling update, a rescheduled replica or a lost node
does not change it.
"""

from collections.abc import Iterable, Iterator

from consensus.cooperative_steps import Steps, run_steps_to_completion
from consensus.model.app import App
from consensus.model.cluster_image import ClusterImage
from consensus.model.job import Job
from consensus.model.tenant import NO_USAGE, RequestedResources, Tenant, describe_exceeded_quotas, replica_usage
from consensus.model.update_strategy import BlueGreen
from consensus.model.volume import Volume
from consensus.store import secondary_indexes
from consensus.store.persistent_map import Map
from consensus.store.state import State

TABLES = frozenset({"apps", "cluster_images", "jobs", "services", "volumes"})
"""The tables whose rows count against quotas."""


def compute_tenant_usage(state: State, tenant: Tenant) -> RequestedResources:
    """Return the total usage of a tenant's namespaces and of its pull request previews.

    Each volume counts once. Its mirrors (copies on other nodes) are not included: see `mirror_quota`.
    """
    used = sum((state.use_by_namespace.get(name, NO_USAGE) for name in tenant.namespaces), NO_USAGE)
    previews = (state.tenants[key] for key in state.find(secondary_indexes.TENANTS_BY_PAYER, tenant.id))
    return sum((compute_tenant_usage(state, each) for each in previews), used.with_defaults(tenant.defaults))


def find_tenant_with_compute_quota(state: State, namespace: str) -> Tenant | None:
    """Return the tenant of `namespace` if it has a CPU or memory quota, and otherwise None.

    Builds and pipeline runs do not count against quotas, because a full quota would block them. Instead, such a tenant
    is limited to one build and one run at a time.
    """
    tenant = state.find_tenant(namespace)
    tenant = tenant and state.tenants.get(tenant.payer, tenant)
    if tenant is None or (tenant.resource_quotas.cpu_limit is None and tenant.resource_quotas.memory_limit is None):
        return None
    return tenant


def describe_quota_excess(state: State, namespace: str, more: RequestedResources) -> str:
    """Describe the tenant quotas that `namespace` would exceed by using `more`, or return "" if it fits."""
    tenant = state.find_tenant(namespace)
    if tenant is None:
        return ""
    for each in filter(None, (tenant, state.tenants.get(tenant.payer))):
        used = compute_tenant_usage(state, each)
        if exceeded := describe_exceeded_quotas(used, used + more.with_defaults(tenant.defaults), each.resource_quotas):
            return exceeded
    return ""


def use_by_namespace(state: State) -> Map[str, RequestedResources]:
    """Compute the usage of every namespace from scratch."""
    rows = ((table, key) for table in sorted(TABLES) for key in getattr(state, table))
    uses = run_steps_to_completion(compute_changed_usage(State(), state, rows))
    return Map({namespace: use for namespace, use in uses.items() if use != NO_USAGE})


def compute_changed_usage(
    before: State, after: State, rows: Iterable[tuple[str, str]]
) -> Steps[dict[str, RequestedResources]]:
    """Return the new usage of each namespace affected by a change from `before` to `after`.

    `rows` must list every changed row, as (table, key). Yields after each row, because a batch may write hundreds.
    """
    changed: dict[str, RequestedResources] = {}
    for table, key in rows:
        namespace, old = compute_row_usage(before, table, key)
        if old is not NO_USAGE:
            changed[namespace] = changed.get(namespace, before.use_by_namespace.get(namespace, NO_USAGE)) - old
        namespace, new = compute_row_usage(after, table, key)
        if new is not NO_USAGE:
            changed[namespace] = changed.get(namespace, before.use_by_namespace.get(namespace, NO_USAGE)) + new
        yield
    return changed


def compute_row_usage(state: State, table: str, key: str) -> tuple[str, RequestedResources]:
    """Return a row's namespace and usage. The usage is zero if the row does not exist."""
    match getattr(state, table).get(key):
        case App() as app:
            return app.spec.namespace, _compute_app_usage(state, app)
        case Job() as job:
            return job.spec.namespace, _compute_job_usage(state, job)
        case Volume(type="local") as volume if not volume.is_automatic_snapshot:
            return volume.namespace, compute_volume_usage(volume)
        case ClusterImage() as image:
            return image.namespace, RequestedResources(
                storage_bytes=image.versions[0].size_bytes if image.versions else 0
            )
        case None | Volume():
            return "", NO_USAGE
        case service:
            return service.namespace, RequestedResources(services=1)


def compute_volume_usage(volume: Volume) -> RequestedResources:
    """Return the usage of one copy of a local volume."""
    return RequestedResources(storage_bytes=volume.size_bytes or 0, without_size=int(volume.size is None))


def _compute_app_usage(state: State, app: App) -> RequestedResources:
    """Return an app's quota usage.

    A blue-green deployment counts both sets of replicas; a rolling update's extra replicas do not count.

    A deployment counts in full from its start, so that none of its steps can exceed a quota.
    """
    own = _compute_revision_usage(state, app, app.revision).multiply(app.spec.replicas)
    deployment = state.find_active_deployment(app)
    if deployment is None:
        standby = app.standby
        return (
            own
            if standby is None
            else own + _compute_revision_usage(state, app, standby.revision).multiply(standby.replicas)
        )
    replicas = max(app.spec.replicas, deployment.replicas)
    old = _compute_revision_usage(state, app, deployment.old_revision).multiply(
        max(replicas, deployment.previous_replicas)
    )
    new = NO_USAGE
    for revision in deployment.new_revisions:
        new = new.max_with(_compute_revision_usage(state, app, revision).multiply(replicas))
    if isinstance(deployment.strategy, BlueGreen) and not deployment.in_place:
        return old + new
    return old.max_with(new)


def _compute_revision_usage(state: State, app: App, revision: int) -> RequestedResources:
    spec = state.specs.get((app.name, revision))
    return NO_USAGE if spec is None else replica_usage(spec)


def _compute_job_usage(state: State, job: Job) -> RequestedResources:
    """Return a job's usage. A scheduled job always counts; any other job counts only while it runs."""
    scheduled = job.spec.schedule is not None and not job.spec.suspended
    return compute_run_usage(job).multiply(max(count_active_runs(state, job), scheduled))


def count_active_runs(state: State, job: Job) -> int:
    return sum(not state.runs[run_id].status.finished for run_id in state.run_ids_by_owner.get(job.name, ()))


def compute_run_usage(job: Job) -> RequestedResources:
    """Return the usage of one run of the job."""
    policy = job.spec.policy
    return replica_usage(job.spec).multiply(min(policy.parallelism, policy.completions))


def list_quota_affected_rows(
    before: State, after: State, written: Iterable[tuple[str, object]]
) -> Iterator[tuple[str, str]]:
    """Yield the rows whose usage may be affected by changes to the rows in `written`."""
    for table, key in written:
        if table in TABLES:
            yield table, str(key)
        elif table == "deployments":
            yield from (("apps", row.app) for state in (before, after) if (row := state.deployments.get(str(key))))
        elif table == "runs":
            yield from (("jobs", run.owner) for state in (before, after) if (run := state.runs.get(str(key))))

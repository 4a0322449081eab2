"""Applies tenant commands, and enforces tenants' quotas and isolation.

`check_quotas` and `check_isolation` check the whole effect of an entry. So they cover every way of changing an app, a
job, a volume or a service, including rollbacks, scaling and batches.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from msgspec import convert, structs
from msgspec.structs import replace

from consensus.apply import cluster_image, namespace_ownership, volume_copy_tracking
from consensus.apply import job_run as runs
from consensus.apply import user as users
from consensus.apply.draft import Draft
from consensus.commands import (
    AssignNamespace,
    CreateTenant,
    DeleteKeptCopy,
    DeleteTenant,
    DeleteUser,
    RemoveImageName,
    SetMember,
    SuspendTenant,
    UpdateTenant,
)
from consensus.log.feature_levels import BOUND_CREDENTIALS, CONFINED_WORKLOADS, NAMESPACE_OWNERSHIPS
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.event import EventType
from consensus.model.host_access import host_access
from consensus.model.job import Job
from consensus.model.job_run import JobRunStatus
from consensus.model.tenant import Quotas, Tenant, describe_exceeded_quotas
from consensus.model.user import User
from consensus.model.volume import Volume
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.namespace_contents import list_contents
from consensus.queries.volumes.mirror_quota import compute_tenant_quota_usage
from consensus.store.quota_usage import compute_tenant_usage
from consensus.store.state import State
from consensus.store.tables import list_keys, select_tables


def create(draft: Draft, command: CreateTenant) -> AnyOutcome:
    namespaces = list(dict.fromkeys(command.tenant.namespaces))
    tenant = replace(command.tenant, namespaces=namespaces, created_at_s=draft.time_s, updated_at_s=draft.time_s)
    if tenant.id in draft.state.tenants:
        return conflict(f"tenant {tenant.id!r} already exists")
    refusal = _check_user_exists(draft, "owner_id", tenant.owner_id) or _check_namespaces_free(draft, tenant.namespaces)
    if refusal is not None:
        return refusal
    namespace_ownership.put_tenant(draft, tenant)
    emit_tenant_event(draft, EventType.TENANT_CREATED, tenant)
    return _check_isolation_level_feasible(draft, tenant) or Done()


def update(draft: Draft, command: UpdateTenant) -> AnyOutcome:
    tenant = draft.state.tenants.get(command.tenant_id)
    if tenant is None:
        return not_found("tenant", command.tenant_id)
    if command.owner_id is not None and (refusal := _check_user_exists(draft, "owner_id", command.owner_id)):
        return refusal
    given = {name: value for name, value in structs.asdict(command).items() if value is not None}
    changes: dict[str, Any] = {name: value for name, value in given.items() if name not in ("tenant_id", "quotas")}
    if command.quotas is not None:
        changes["resource_quotas"] = convert({**structs.asdict(tenant.resource_quotas), **command.quotas}, Quotas)
    _update_tenant_fields(draft, tenant, **changes)
    return _check_isolation_level_feasible(draft, draft.state.tenants[tenant.id]) or Done()


def set_suspended(draft: Draft, command: SuspendTenant) -> AnyOutcome:
    """Suspend or resume a tenant. Suspending stops its job runs; the leader removes and later recreates replicas."""
    tenant = draft.state.tenants.get(command.tenant_id)
    if tenant is None:
        return not_found("tenant", command.tenant_id)
    if tenant.suspended is command.suspended:
        return Done()
    state = draft.state
    if command.suspended:
        # Use a sorted order, so that all nodes emit the events in the same order.
        for name in list_keys(state, "jobs", *tenant.namespaces):
            for run in state.list_runs(name):
                if not run.status.finished:
                    runs.finish(draft, run, JobRunStatus.STOPPED, "the tenant was suspended")
    _update_tenant_fields(draft, tenant, suspended=command.suspended)
    return Done()


def assign_namespace(draft: Draft, command: AssignNamespace) -> AnyOutcome:
    tenant = draft.state.tenants.get(command.tenant_id)
    if tenant is None:
        return not_found("tenant", command.tenant_id)
    name = command.namespace
    if not command.assigned:
        if name not in tenant.namespaces:
            return not_found(f"namespace of tenant {tenant.id!r} called", name)
        _update_tenant_fields(draft, tenant, namespaces=[each for each in tenant.namespaces if each != name])
        return Done()
    if name not in tenant.namespaces:
        previous = draft.state.find_tenant(name)
        if previous is not None:
            if previous.id != command.previous:
                return _check_namespaces_free(draft, [name]) or Done()
            rest = [each for each in previous.namespaces if each != name]
            _update_tenant_fields(draft, previous, moved=name, namespaces=rest)
        _update_tenant_fields(draft, draft.state.tenants[tenant.id], namespaces=[*tenant.namespaces, name])
        if refusal := _check_isolation_level_feasible(draft, draft.state.tenants[tenant.id]):
            return refusal
    if command.grants:
        namespace_ownership.grant_ownerships(draft, name, command.grants)
    return Done()


def set_member(draft: Draft, command: SetMember) -> AnyOutcome:
    tenant = draft.state.tenants.get(command.tenant_id)
    if tenant is None:
        return not_found("tenant", command.tenant_id)
    refusal = _check_user_exists(draft, "user_id", command.user_id)
    if refusal is not None:
        return refusal
    members = {user_id: role for user_id, role in tenant.members.items() if user_id != command.user_id}
    if command.role is not None:
        members[command.user_id] = command.role
    _update_tenant_fields(draft, tenant, members=members)
    return Done()


def delete(draft: Draft, command: DeleteTenant) -> AnyOutcome:
    tenant = draft.state.tenants.get(command.tenant_id)
    if tenant is None:
        return not_found("tenant", command.tenant_id)
    if command.with_data:
        _delete_remaining_data(draft, tenant)
    return delete_if_empty(draft, tenant, keeps_volumes=command.kept, is_cascade=command.kept or command.with_data)


def delete_if_empty(
    draft: Draft, tenant: Tenant, *, keeps_volumes: bool = False, is_cascade: bool = False
) -> AnyOutcome:
    """Delete a tenant and its own users, or refuse if its namespaces have contents.

    `is_cascade` means that the same entry has deleted all the contents that the request knew of.
    """
    data_tables = select_tables("data")
    blocking = list_contents(draft.state, *tenant.namespaces, lifetimes=("object", "data"))
    if content := Counter(table for table, _ in blocking if not (keeps_volumes and table in data_tables)):
        text = ", ".join(f"{count} {table.replace('_', ' ')}" for table, count in content.items())
        # Older nodes must produce the same response.
        if is_cascade and draft.state.feature_level >= NAMESPACE_OWNERSHIPS:
            return conflict(f"tenant {tenant.id!r} has received {text} meanwhile; repeat the request")
        has_data = draft.state.feature_level >= NAMESPACE_OWNERSHIPS and not content.keys().isdisjoint(data_tables)
        if has_data:
            return conflict(
                f"tenant {tenant.id!r} still has {text}; `cascade` with `volumes` deletes them and their data"
            )
        return conflict(f"tenant {tenant.id!r} still has {text}; `cascade` deletes them, too")
    namespace_ownership.delete_tenant(draft, tenant)
    emit_tenant_event(draft, EventType.TENANT_DELETED, tenant)
    for user in sorted((user for user in draft.state.users.values() if user.tenant == tenant.id), key=lambda u: u.id):
        _remove_tenant_user(draft, user)
    if draft.state.feature_level >= BOUND_CREDENTIALS:
        _revoke_tenant_scopes(draft, tenant.id)
    return Done()


def _delete_remaining_data(draft: Draft, tenant: Tenant) -> None:
    """Delete the tenant's images and kept copies. Deleting a volume keeps the data that is on a lost node."""
    for table, key in list(list_contents(draft.state, *tenant.namespaces, lifetimes=("data", "image"))):
        if table == "kept_copies":
            volume_copy_tracking.delete_kept(draft, DeleteKeptCopy(key))
        elif table == "cluster_images":
            image = draft.state.cluster_images[key]
            cluster_image.untag_image(draft, RemoveImageName(image.namespace, image.name))


def _revoke_tenant_scopes(draft: Draft, tenant_id: str) -> None:
    """Remove a deleted tenant from roles, API keys and login providers.

    Otherwise their permissions would pass to the next tenant with the same id.
    """
    for _, role in sorted(draft.state.roles.items()):
        kept = [permission for permission in role.permissions if permission.scope != f"tenant/{tenant_id}"]
        if kept != role.permissions:
            draft.put(replace(role, permissions=kept))
    for _, key in sorted(draft.state.api_keys.items()):
        if tenant_id in key.tenants:
            draft.put(replace(key, tenants={i: role for i, role in key.tenants.items() if i != tenant_id}))
    for _, provider in sorted(draft.state.login_providers.items()):
        mappings = [replace(m, tenant="", role="viewer") if m.tenant == tenant_id else m for m in provider.mappings]
        if mappings != provider.mappings:
            draft.put(replace(provider, mappings=mappings))


def _remove_tenant_user(draft: Draft, user: User) -> None:
    """Delete a user who was created for a deleted tenant, unless the user now has roles, groups or other tenants."""
    if users.has_access_beyond_tenant(draft.state, user, user.tenant):
        draft.put(replace(user, tenant=""))
    else:
        users.delete(draft, DeleteUser(user_id=user.id))


def _check_user_exists(draft: Draft, field: str, user_id: str) -> Refusal | None:
    return None if user_id in draft.state.users else invalid(f"{field}: there is no user {user_id!r}")


def _check_namespaces_free(draft: Draft, namespaces: Iterable[str]) -> Refusal | None:
    for name in namespaces:
        owner = draft.state.find_tenant(name)
        if owner is not None:
            return conflict(f"namespace {name!r} belongs to tenant {owner.id!r}")
    return None


def _update_tenant_fields(draft: Draft, tenant: Tenant, *, moved: str = "", **changes: Any) -> None:
    changed = replace(tenant, **changes)
    if changed != tenant:
        if replace(changed, members=tenant.members) != tenant:
            # Its replicas may have to stop or move, and their network isolation may change.
            draft.touched_apps.update(list_keys(draft.state, "apps", *tenant.namespaces, *changed.namespaces))
        changed = replace(changed, updated_at_s=draft.time_s)
        namespace_ownership.put_tenant(draft, changed, moved=moved)
        emit_tenant_event(draft, EventType.TENANT_UPDATED, changed)


def emit_tenant_event(draft: Draft, event_type: EventType, tenant: Tenant) -> None:
    status = "suspended" if tenant.suspended else "active"
    draft.emit_event(event_type, [f"tenant/{tenant.id}"], id=tenant.id, name=tenant.name, status=status)


# -- isolation


def check_isolation(draft: Draft) -> Refusal | None:
    """Return a refusal if an app, a job or a volume that the entry wrote would break its tenant's isolation."""
    if not draft.state.tenants:
        return None
    for table, key in draft.written:
        row = getattr(draft.state, table).get(key) if table in ("apps", "jobs", "specs", "volumes") else None
        if (refusal := None if row is None else _check_row_isolation(draft.state, row)) is not None:
            return refusal
    return None


def _check_isolation_level_feasible(draft: Draft, tenant: Tenant) -> Refusal | None:
    """Return a refusal if the cluster, or an existing object, is incompatible with the tenant's isolation level."""
    if not tenant.is_network_isolated:
        return None
    state = draft.state
    if state.nodes and not any(map(state.filters_packets, state.nodes)):
        return conflict(
            f"isolation_level: {tenant.isolation_level} needs the network between containers, which no node has"
        )
    # Report the first one by name, so that all nodes produce the same message.
    isolated = [
        name for each in (tenant, *state.tenants.values()) if each.is_network_isolated for name in each.namespaces
    ]
    tables = ("apps", "jobs", "volumes")
    rows = (getattr(state, table)[key] for table in tables for key in list_keys(state, table, *isolated))
    return next((refusal for row in rows if (refusal := _check_row_isolation(state, row)) is not None), None)


def _check_row_isolation(state: State, row: App | AppSpec | Job | Volume) -> Refusal | None:
    spec = row.spec if isinstance(row, App | Job) else row
    tenant = state.find_tenant(spec.namespace)
    if tenant is None or not tenant.is_network_isolated:
        return None
    if isinstance(spec, Volume):
        wanted = ["type: hostpath"] if spec.type == "hostpath" else []
        if spec.is_disguised_bind_mount and state.feature_level >= CONFINED_WORKLOADS:
            wanted.append("mount_options")
    else:
        wanted = list(host_access(spec))
    if tenant.isolation_level != "hard":
        wanted = [name for name in wanted if name == "network_mode"]
    if not wanted:
        return None
    return conflict(
        f"{', '.join(wanted)}: {spec.name!r} is in tenant {tenant.id!r}, whose isolation_level {tenant.isolation_level}"
        " does not allow access to nodes"
    )


# -- quotas


def check_quotas(draft: Draft) -> Refusal | None:
    """Return a refusal if the entry increases a tenant's usage beyond its quota.

    Lowering a quota or adding a namespace to a tenant stops nothing; only further growth is refused.
    """
    before = draft.before
    names = [key for table, key in draft.written if table == "volume_policies"]
    if draft.state.storage_pools:
        schedules = (
            draft.state.backup_schedules.get(key) for table, key in draft.written if table == "backup_schedules"
        )
        names += (schedule.spec.volume for schedule in schedules if schedule is not None)
    volumes = (draft.state.volumes.get(name) for name in names)
    namespaces = draft.recounted.union(volume.namespace for volume in volumes if volume is not None)
    touched = [tenant for name in namespaces if (tenant := draft.state.find_tenant(name)) is not None]
    for tenant_id in sorted({each for tenant in touched for each in (tenant.id, tenant.payer)}):
        tenant, known = draft.state.tenants.get(tenant_id), before.tenants.get(tenant_id)
        if tenant is None or known is None or known.namespaces != tenant.namespaces:
            continue
        has_room = tenant.resource_quotas.storage_limit is None and not tenant.suspended
        count = compute_tenant_usage if has_room else compute_tenant_quota_usage
        used, uses = count(before, tenant), count(draft.state, tenant)
        if tenant.suspended and uses.exceeds(used):
            return conflict(f"tenant {tenant.id!r} is suspended")
        exceeded = describe_exceeded_quotas(used, uses, tenant.resource_quotas)
        if exceeded:
            return conflict(f"this exceeds a quota of tenant {tenant.id!r}: {exceeded}")
    return None

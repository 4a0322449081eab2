"""Guards against commands that get into containers without a spec change, via mounted files or health checks.

The process engine runs commands without isolation, as the daemon's user. A spec that a namespace-limited user writes is
marked as confined, which keeps it off that engine. Indirect changes do not set this mark, so they are checked here. In
addition, a service may exist before its app, with a health check command that the app's author has never seen.
"""

from api.admission.host_access.privileged_containers import RequestAuthor, find_node_access_settings
from api.http.errors import Conflict, PermissionDenied
from consensus.model.app_spec import AppSpec
from consensus.model.host_access import TRUST_LABEL, accepts_namespace_users, is_delegated_to_ordinary_users
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node, NodeStatus
from consensus.model.process_engine_support import list_unsupported_fields
from consensus.model.workload import WorkloadSpec
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.security.process_engine_confinement import is_kept_off_process_engine
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State


def authorise_indirect_change(state: State, author: RequestAuthor, spec: WorkloadSpec, what: str) -> None:
    """Raise PermissionDenied if a namespace-limited user changes an input of `spec`.

    This applies only if `spec` may run on the process engine. `what` names the input.
    """
    if not author.reach.everywhere and (node := _find_untrusting_process_node(state, spec)) is not None:
        raise PermissionDenied(
            f"{what}: {strip_namespace(spec.name)!r} may be placed on node {node.id}, which has the"
            " process engine. Update"
            f" {strip_namespace(spec.name)!r} yourself first, which keeps it off that node, or ask an admin for"
            f" `hivemind node label {node.id} {TRUST_LABEL}={spec.namespace}`"
        )


def reject_privileged_service_checks(
    state: State, author: RequestAuthor, spec: WorkloadSpec, before: WorkloadSpec | None
) -> None:
    """Raise Conflict if changing `before` to `spec` would run a service's health check command with node access.

    Services do not record who wrote their checks, so this also rejects checks that an admin wrote.
    """
    if not isinstance(spec, AppSpec) or not (services := _find_services_with_exec_checks(state, spec)):
        return
    present = _find_services_with_exec_checks(state, before) if isinstance(before, AppSpec) else set()
    if find_node_access_settings(state, spec) and not is_delegated_to_ordinary_users(spec):
        added = services - present if before is not None and find_node_access_settings(state, before) else services
        where = "with this app's access to its node"
    elif (
        author.reach.everywhere
        and _has_namespace_scoped_users(state, spec.namespace)
        and _find_untrusting_process_node(state, spec)
    ):
        added, where = services - present, "as the daemon's user on nodes with the process engine"
    else:
        return
    if added:
        raise Conflict(
            f"service {strip_namespace(min(added))!r} has a health check with a command, which other"
            " users may have written and"
            f" which would run {where}: delete the service or give it a check without a command, and set the command"
            " again afterwards if you trust it"
        )


def _find_services_with_exec_checks(state: State, spec: AppSpec) -> set[str]:
    """Return the keys of the app's services whose health checks run a command in its containers."""
    names = {spec.service or spec.name, *spec.aliases, *filter(None, spec.ports_by_service)}
    found = (
        state.services.get(
            find_or_make_row_key(make_namespace_lookup(state, "services"), spec.namespace, strip_namespace(name))
        )
        for name in names
    )
    return {each.name for each in found if each and each.health_check and each.health_check.command}


def _find_untrusting_process_node(state: State, spec: WorkloadSpec) -> Node | None:
    """Return a process engine node that may get replicas of `spec` although it does not trust their namespace."""
    if (
        is_kept_off_process_engine(state, spec.name)
        or state.is_namespace_isolated(spec.namespace)
        or list_unsupported_fields(spec)
    ):
        return None
    tenant = state.find_required_tenant_label(spec.namespace)
    nodes = (
        node
        for node in state.nodes.values()
        if node.status is not NodeStatus.LEFT and node.is_dedicated_to_tenant(tenant)
    )
    closed = {node.id: node for node in nodes if not accepts_namespace_users(node, spec.namespace)}
    return closed[min(closed)] if closed else None


def _has_namespace_scoped_users(state: State, namespace: str) -> bool:
    """Return whether a tenant or a role grants permissions that are limited to `namespace`."""
    scopes = (permission.scope for role in state.roles.values() for permission in role.permissions)
    return state.find_tenant(namespace) is not None or f"namespace/{namespace}" in scopes

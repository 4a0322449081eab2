"""Queries about which apps own an HTTP domain, and which nodes serve it.

Several apps may share a domain under different paths. A domain belongs to the tenant whose app used it first, and all
names under a tenant's wildcard domain belong to that tenant. Users who are limited to some namespaces cannot take over
requests from apps in other namespaces. No app may use the domain of the dashboard and the API.
"""

from collections.abc import Iterator, Set

from consensus.model.app_spec import AppSpec
from consensus.model.domain_settings import API_DOMAIN, DomainSettings
from consensus.model.http_route import WILDCARD, HttpRoute, wildcard_of
from consensus.model.legacy_messages import read_domain_problems
from consensus.model.node import ConditionKind, Node, NodeStatus
from consensus.model.setting import read_settings_section
from consensus.store import secondary_indexes
from consensus.store.state import State


def get_api_domain(state: State) -> str | None:
    """Return the domain of the dashboard and the API, if they have one."""
    setting = state.settings.get(API_DOMAIN)
    return None if setting is None else str(setting.value) or None


def has_domains(state: State) -> bool:
    """Return whether any domain is configured, so that nodes must listen on the ports from `get_domain_ports`."""
    return bool(state.apps_by_domain) or get_api_domain(state) is not None


def get_domain_ports(state: State) -> tuple[int, int]:
    """Return the (HTTP, HTTPS) ports on which every node serves domains."""
    settings = read_settings_section(state.settings, DomainSettings)
    return settings.http_port, settings.https_port


def list_app_specs_using_domain(state: State, domain: str, *, but: str = "") -> Iterator[tuple[str, AppSpec]]:
    """Yield (app name, spec) for each app that uses `domain`, except the app `but`.

    During a deployment, the specs of both the old and the new revisions are included.
    """
    for name in sorted(state.apps_by_domain.get(domain, ())):
        if name != but:
            yield name, state.apps[name].spec
    for name in sorted(name for name in state.changing_apps if name != but):
        deployment = state.find_active_deployment(state.apps[name])
        revisions = () if deployment is None else (deployment.old_revision, *deployment.new_revisions)
        if deployment is not None and deployment.in_place and deployment.promoted:
            # An in-place change releases the old routes immediately.
            revisions = ()
        for revision in revisions:
            spec = state.specs[name, revision]
            if domain in spec.domains:
                yield name, spec


def find_route_owner(state: State, route: HttpRoute, *, but: str = "") -> str | None:
    """Return the app, other than `but`, that already uses the domain and path of `route`, or None."""
    owners = (
        name for name, spec in list_app_specs_using_domain(state, route.domain, but=but) if route.key in spec.route_keys
    )
    return next(owners, None)


def belongs_to_other_tenant(state: State, domain: str, namespace: str) -> bool:
    """Return whether `domain` belongs to a tenant other than the tenant of `namespace`."""
    if not state.tenants:
        return False
    own = state.tenant_by_namespace.get(namespace)
    for name in (domain,) if domain.startswith(WILDCARD) else (domain, wildcard_of(domain)):
        owners = {state.tenant_by_namespace.get(spec.namespace) for _, spec in list_app_specs_using_domain(state, name)}
        if owners:
            return own not in owners
    return False


def would_hijack_route(state: State, route: HttpRoute, own: Set[str]) -> bool:
    """Return whether `route` would take over a domain or path from a namespace that is not in `own`.

    On a domain that several namespaces share, each namespace owns the paths below its routes.
    """
    domain = route.domain
    held = [
        (spec.namespace, each)
        for _, spec in list_app_specs_using_domain(state, domain)
        for each in spec.routes
        if each.domain == domain
    ]
    if held:
        path = route.decoded_path
        above = [
            (each.exact, len(each.decoded_path), namespace not in own)
            for namespace, each in held
            if (
                route.exact and path == each.decoded_path
                if each.exact
                else f"{path}/".startswith(f"{each.decoded_path.rstrip('/')}/")
            )
        ]
        return max(above)[2] if above else all(namespace not in own for namespace, _ in held)
    if domain.startswith(WILDCARD):
        apps = (state.apps[name] for name in state.find(secondary_indexes.APPS_BY_WILDCARD, domain))
        covered = {name for app in apps for name in app.spec.domains if wildcard_of(name) == domain}
        return any(
            spec.namespace not in own for name in covered for _, spec in list_app_specs_using_domain(state, name)
        )
    around = {spec.namespace for _, spec in list_app_specs_using_domain(state, wildcard_of(domain))}
    return bool(around) and around.isdisjoint(own)


def explain_domain_not_served_by_node(state: State, node: Node, domain: str) -> str:
    """Return why `node` is not serving `domain`, or "" if it is."""
    if node.status is not NodeStatus.READY:
        return f"the node is {node.status}"
    if (condition := node.condition(ConditionKind.DOMAINS_CLOSED)) is None:
        return ""
    reasons = condition.domains or read_domain_problems(condition.message)
    return reasons.get("") or reasons.get(domain, "")

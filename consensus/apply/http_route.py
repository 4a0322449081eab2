"""Validates the HTTP routes of apps. Each combination of domain and path belongs to one app."""

from consensus.apply.draft import Draft
from consensus.log.feature_levels import DOMAINS_OF_NAMESPACES, ROUTE_LOGINS, ROUTE_TLS_CHOICES
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import AUTO, OFF, HttpRoute
from consensus.model.namespace import strip_namespace
from consensus.outcomes import Refusal, conflict, invalid
from consensus.queries.network.certificates import has_uploaded_certificate
from consensus.queries.network.domains import (
    belongs_to_other_tenant,
    find_route_owner,
    get_api_domain,
    get_domain_ports,
    has_domains,
    list_app_specs_using_domain,
    would_hijack_route,
)


def check_domain_port_conflict(draft: Draft, spec: AppSpec) -> Refusal | None:
    """Return a refusal if the spec publishes a port on which the nodes serve domains.

    An app without routes may keep such a port if it already has it.
    """
    state = draft.state
    if not (spec.routes or has_domains(state)):
        return None
    before = state.apps.get(spec.name)
    known = {} if before is None or spec.routes else before.spec.published_addresses
    answered = get_domain_ports(state)
    for i, port in enumerate(spec.ports):
        if port.host_port not in answered or port.protocol != "tcp" or (published := port.published) is None:
            continue
        if published.address not in known.get((published.host_port, "tcp"), ()):
            return conflict(
                f"ports[{i}].host_port: every node answers domains at port {port.host_port}; give the app a domain"
                " instead, or another port"
            )
    return None


def _takes_other_namespace_traffic(draft: Draft, spec: AppSpec, route: HttpRoute) -> bool:
    """Return whether `route` would take requests from a namespace outside the user's permissions.

    Routes that the app already has are exempt.
    """
    state = draft.state
    if draft.reach is None or state.feature_level < DOMAINS_OF_NAMESPACES:
        return False
    if any(
        name == spec.name and route.key in each.route_keys
        for name, each in list_app_specs_using_domain(state, route.domain)
    ):
        return False
    return would_hijack_route(state, route, draft.reach)


def check_route_conflict(draft: Draft, spec: AppSpec) -> Refusal | None:
    """Return a refusal if a route is taken, uses a reserved domain, or needs something that does not exist.

    The API's domain and other tenants' domains are reserved. A route may need a certificate, a secret or a login
    domain.
    """
    if not spec.routes:
        return None
    state = draft.state
    for i, route in enumerate(spec.routes):
        place = f"routes[{i}]"
        if route.domain == get_api_domain(state):
            return conflict(f"{place}.domain: {route.domain} belongs to the dashboard and the API (`domains.api`)")
        if belongs_to_other_tenant(state, route.domain, spec.namespace):
            return conflict(f"{place}.domain: {route.domain} belongs to another tenant")
        owner = find_route_owner(state, route, but=spec.name)
        if owner is not None:
            there = state.apps[owner].spec.namespace
            known = there == spec.namespace or draft.may_reveal_namespace(there)
            whose = f"app {owner!r}" if known else "an app in another namespace"
            return conflict(f"{place}: {route.domain}{route.path} already belongs to {whose}")
        if _takes_other_namespace_traffic(draft, spec, route):
            return conflict(
                f"{place}: another namespace has {route.domain}{route.path}, a wildcard above it or a name below it;"
                " a user of both namespaces can add the route"
            )
        if route.tls not in (AUTO, OFF) and not has_uploaded_certificate(state, spec.namespace, route.tls):
            # Older nodes must produce the same response.
            if state.feature_level < ROUTE_TLS_CHOICES:
                return invalid(f"{place}.tls: certificate {route.tls!r} does not exist in namespace {spec.namespace!r}")
            return invalid(
                f"{place}.tls: expected `{AUTO}`, `{OFF}` for plain HTTP, or the name of a certificate in namespace"
                f" {spec.namespace!r}, got {route.tls!r}"
            )
        # Below this feature level, the proposer refuses the command with a better message.
        if route.login_groups and state.feature_level >= ROUTE_LOGINS and get_api_domain(state) is None:
            return conflict(
                f"{place}.login: users log in at the dashboard's domain, and it has none; an admin can set one with"
                " `hivemind admin config set domains.api DOMAIN`"
            )
        if route.basic_auth is not None and route.basic_auth not in state.secrets:
            return invalid(
                f"{place}.basic_auth: secret {strip_namespace(route.basic_auth)!r} does not exist in"
                f" namespace {spec.namespace!r}"
            )
    return None

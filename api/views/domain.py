"""API views of domains, with their HTTP routes, their certificates, and the nodes that serve them."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from typing import Literal

from msgspec import Struct

from api.views.certificate import make_certificate_item
from api.views.lazy_mapping import LazyMapping
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.log.feature_levels import OBSERVED_DOMAINS
from consensus.model.app import App
from consensus.model.container_findings import ABOUT_PORTS
from consensus.model.domain_health import Trouble
from consensus.model.domain_settings import DomainSettings
from consensus.model.http_route import OFF, HttpRoute
from consensus.model.namespace import DEFAULT, strip_namespace
from consensus.model.setting import read_settings_section
from consensus.queries.network.certificates import CertificateIndex, make_certificate_index
from consensus.queries.network.domain_health import describe_domain_problem, list_domain_problems
from consensus.queries.network.domains import explain_domain_not_served_by_node, get_api_domain
from consensus.store import secondary_indexes
from consensus.store.state import State

DomainRoutes = Sequence[tuple[App, HttpRoute]]
"""The (app, route) pairs of a domain. Empty only for the domain of the dashboard and the API."""
DomainStatus = Literal["online", "degraded", "offline", "maintenance", "unknown"]
_NOT_PROBED_MESSAGE = "it has not responded to a probe yet"
_MAINTENANCE = "the domain is in maintenance"


class DomainCertificate(Struct, frozen=True, kw_only=True):
    """The TLS certificate of a domain.

    Attributes:
        name: null until there is a certificate.
        reason: why the certificate was not issued or renewed, or else why clients may not trust it. Empty if there is
            no problem.
    """

    name: str | None
    status: Literal["valid", "expired", "pending"]
    reason: str
    expires_at: str | None


class DomainItem(Struct, frozen=True, kw_only=True):
    """A domain, with the apps that have routes on it.

    Attributes:
        namespace: the namespace of its apps. If they are in several namespaces, the first app's namespace.
        url: the shortest URL that the domain serves.
        apps: empty for the domain of the dashboard and the API.
        certificate: null for plain HTTP.
        status: ``online`` if nodes have been observed serving the domain and there is no problem. ``degraded`` if a
            node cannot serve it, or some responses fail or are slow. ``offline`` if no node serves it. ``maintenance``
            in maintenance mode. ``unknown`` until the first response.
        answering_nodes: how many of the `nodes` have been observed serving the domain.
        message: why clients get no response, which may be a problem with nodes, the certificate or the apps. Empty if
            there is no problem.
    """

    name: str
    namespace: str
    url: str
    apps: list[str]
    certificate: DomainCertificate | None
    answering_nodes: int
    nodes: int
    message: str
    status: DomainStatus = "unknown"


class DomainRoute(Struct, frozen=True, kw_only=True):
    """An HTTP route on a domain.

    Attributes:
        url: the route's URL, including its path.
        serving_replicas: how many replicas receive its requests. Null for a redirect.
        settings: the route as defined in the app's spec.
    """

    url: str
    app: str
    namespace: str
    serving_replicas: int | None
    settings: HttpRoute


class DomainNode(Struct, frozen=True, kw_only=True):
    """Whether a node serves a domain, and if not, the reason."""

    node_id: str
    address: str
    answers: bool
    reason: str


class DomainDetail(DomainItem, frozen=True, kw_only=True):
    """A domain with its routes and its status on each node.

    Attributes:
        page: the HTML shown to visitors during maintenance and while no replica responds. Empty if the built-in page is
            used.
    """

    routes: list[DomainRoute]
    by_node: list[DomainNode]
    maintenance: bool = False
    page: str = ""


def routes_by_domain(state: State, reach: NamespaceScope) -> Mapping[str, DomainRoutes]:
    """Return the routes of the apps that the client may read, grouped by domain.

    Clients that may read all namespaces also get the API's own domain.
    """
    own = get_api_domain(state) if reach.everywhere else None

    @cache
    def group_routes(app: str) -> Mapping[str, list[HttpRoute]]:
        # Cached, because an app may have thousands of domains.
        routes = defaultdict(list)
        for route in state.apps[app].spec.routes:
            routes[route.domain].append(route)
        return routes

    def find(domain: str) -> DomainRoutes | None:
        apps = (state.apps[name] for name in sorted(state.apps_by_domain.get(domain, ())))
        visible = (app for app in apps if reach.holds(app.spec.namespace))
        routed = [(app, route) for app in visible for route in group_routes(app.name)[domain]]
        return routed if routed or domain == own else None

    return LazyMapping(find, lambda: filter(None, {*state.apps_by_domain, own}))


def list_domain_names(state: State, reach: NamespaceScope, namespace: str | None) -> list[str]:
    """Return the sorted names of the domains that the client may read.

    If `namespace` is given, include only the domains of the apps in that namespace.
    """
    own = get_api_domain(state) if reach.everywhere and namespace in (None, DEFAULT) else None
    namespaces = (reach if namespace is None else reach & NamespaceScope(frozenset({namespace}))).namespaces
    routes = state.list_terms(secondary_indexes.APPS_BY_TLS)
    domains = {domain for home, domain, _ in routes if namespaces is None or home in namespaces}
    return sorted(domains if own is None else domains | {own})


def make_domain_item(state: State, domain: str, routed: DomainRoutes, now_s: float) -> DomainItem:
    certificate = _find_certificate_view(
        state, make_certificate_index(state, domain, (route for _, route in routed)), domain, routed, now_s
    )
    nodes = list(_list_domain_status_per_node(state, domain, routed))
    problems = list(_list_problem_messages(state, domain, certificate, routed))
    return DomainItem(
        name=domain,
        namespace=routed[0][0].spec.namespace if routed else DEFAULT,
        url=min(
            (make_route_url(state, route) for _, route in routed),
            key=len,
            default=make_route_url(state, HttpRoute(domain=domain)),
        ),
        apps=list(dict.fromkeys(strip_namespace(app.name) for app, _ in routed)),
        certificate=certificate,
        answering_nodes=sum(each.answers for each in nodes),
        nodes=len(nodes),
        message=problems[0] if problems else _describe_certificate_problem(certificate),
        status=_decide_domain_status(nodes, problems),
    )


def make_domain_detail(state: State, domain: str, routed: DomainRoutes, now_s: float) -> DomainDetail:
    item = make_domain_item(state, domain, routed, now_s)
    return DomainDetail(
        **{name: getattr(item, name) for name in DomainItem.__struct_fields__},
        routes=[
            DomainRoute(
                url=make_route_url(state, route),
                app=strip_namespace(app.name),
                namespace=app.spec.namespace,
                serving_replicas=None if route.redirect else count_serving_replicas(state, app, route),
                settings=route,
            )
            for app, route in sorted(routed, key=lambda each: each[1].path)
        ],
        by_node=list(_list_domain_status_per_node(state, domain, routed)),
        maintenance=any(app.is_in_maintenance(domain) for app, _ in routed),
        page=next((app.pages[domain].html for app, _ in routed if domain in app.pages), ""),
    )


def make_route_url(state: State, route: HttpRoute) -> str:
    """Return the URL of a route. The port is included only if it is not the scheme's default."""
    settings = read_settings_section(state.settings, DomainSettings)
    scheme, port, usual = ("http", settings.http_port, 80) if route.tls == OFF else ("https", settings.https_port, 443)
    return f"{scheme}://{route.domain}{'' if port == usual else f':{port}'}{route.path}"


def count_serving_replicas(state: State, app: App, route: HttpRoute) -> int:
    """Count the replicas that receive the route's requests, excluding those known not to listen on its port."""
    port = app.spec.find_route_port(route) or 0
    tasks = filter(state.takes_traffic, state.list_app_tasks(app.name))
    return sum(not task.status.is_port_closed(port) for task in tasks)


def _explain_unserved_routes(state: State, routed: DomainRoutes) -> Iterator[str]:
    """Yield an explanation for each route that has no serving replica."""
    for app, route in routed:
        if route.redirect is None and not count_serving_replicas(state, app, route):
            tasks = (task for task in state.list_app_tasks(app.name) if task.wanted)
            closed = min((task.status.message for task in tasks if task.status.find(*ABOUT_PORTS)), default="")
            yield f"app {strip_namespace(app.name)!r} has no serving replica" + (f": {closed}" if closed else "")


def _explain_total_outage(state: State, routed: DomainRoutes) -> str:
    """Return why every request to the domain's apps fails, or "" if some can succeed."""
    reasons = list(_explain_unserved_routes(state, routed))
    return reasons[0] if reasons and len(reasons) == sum(route.redirect is None for _, route in routed) else ""


def _list_persistent_errors(state: State, domain: str, routed: DomainRoutes) -> list[Trouble]:
    apps = {app.name for app, _ in routed}
    return [each for each in list_domain_problems(state, domain) if each.is_lasting and each.app in apps]


def _is_in_maintenance(domain: str, routed: DomainRoutes) -> bool:
    return bool(routed) and all(app.is_in_maintenance(domain) for app, _ in routed)


def _list_domain_status_per_node(state: State, domain: str, routed: DomainRoutes) -> Iterator[DomainNode]:
    silence = _MAINTENANCE if _is_in_maintenance(domain, routed) else _explain_total_outage(state, routed)
    row, troubles = state.domain_health.get(domain), _list_persistent_errors(state, domain, routed)
    # Nodes running older versions do not probe domains, so assume that they serve it.
    seen = set(state.nodes if state.feature_level < OBSERVED_DOMAINS else row.answering if row else ())
    for node in sorted(state.nodes.values(), key=lambda node: node.id):
        reason = explain_domain_not_served_by_node(state, node, domain) or silence
        if not reason and node.id not in seen:
            reason = next((each.reason for each in troubles if each.node_id == node.id), _NOT_PROBED_MESSAGE)
        yield DomainNode(node_id=node.id, address=node.facts.address, answers=not reason, reason=reason)


def _decide_domain_status(nodes: Sequence[DomainNode], problems: Sequence[str]) -> DomainStatus:
    if problems[:1] == [_MAINTENANCE]:
        return "maintenance"
    if any(each.answers for each in nodes):
        return "degraded" if problems else "online"
    return "offline" if problems else "unknown"


def _find_certificate_view(
    state: State, choice: CertificateIndex, domain: str, routed: DomainRoutes, now_s: float
) -> DomainCertificate | None:
    """Return the certificate that the proxy uses for the domain: the certificate of the domain's first TLS route."""
    if routed:
        app, route = next(((app, route) for app, route in routed if route.tls != OFF), (None, None))
        if app is None or route is None:
            return None
        key = choice.find_route_certificate(app.spec.namespace, domain, route.tls)
    else:
        key = choice.find_api_certificate(domain)
    if key is not None:
        item = make_certificate_item(state.certificates[key], now_s)
        return DomainCertificate(name=item.name, status=item.status, reason=item.reason, expires_at=item.expires_at)
    return DomainCertificate(name=None, status="pending", reason="it is being obtained", expires_at=None)


def _describe_certificate_problem(certificate: DomainCertificate | None) -> str:
    return f"certificate: {certificate.reason}" if certificate is not None and certificate.reason else ""


def _list_problem_messages(
    state: State, domain: str, certificate: DomainCertificate | None, routed: DomainRoutes
) -> Iterator[str]:
    """Yield the known problems that keep clients from getting a response, most likely cause first."""
    if any(app.is_in_maintenance(domain) for app, _ in routed):
        yield _MAINTENANCE
    for node in sorted(state.nodes.values(), key=lambda node: node.id):
        if reason := explain_domain_not_served_by_node(state, node, domain):
            yield f"node {node.id}: {reason}"
    if certificate is not None and certificate.status != "valid":
        yield f"certificate: {certificate.reason or 'it has expired'}"
    yield from _explain_unserved_routes(state, routed)
    yield from (describe_domain_problem(domain, each) for each in _list_persistent_errors(state, domain, routed))
    for _, route in routed:
        if route.login_groups and not any(name in state.groups for name in route.login_groups):
            yield f"nobody can log in at {route.path}: there is no group {' or '.join(route.login_groups)}"

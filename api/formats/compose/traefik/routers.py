"""Translates the Traefik labels on compose services into Hivemind routes. Pure.

A router gets no route if the route would expose the service to more clients than Traefik admits. Other settings without
an equivalent are ignored. Both cases produce a warning.

Sources: Traefik 3, "Docker & Swarm routing configuration", "Rules & Priority" and "HTTP Middlewares". Option names are
case-insensitive.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.traefik.exposure_check import TOP_PRIORITY, RouterRequestMatch
from api.formats.compose.traefik.labels import (
    LabelDefinitions,
    Middlewares,
    Options,
    group_options_by_name,
    is_traefik_enabled,
    is_true,
    reject_unknown_labels,
)
from api.formats.compose.traefik.middlewares import (
    RouteSettingsBuilder,
    expand_middleware_chains,
    may_restrict_access,
    only_modifies_requests,
    redirects_to_https,
)
from api.formats.compose.traefik.rules import NotCarried, overestimate_rule_matches, parse_router_rule
from api.formats.compose.traefik.static_config import FALSE, EntryPoint, StaticConfig
from api.formats.traefik_route_defaults import ASSUMED_PORT, TRAEFIK_DEFAULTS
from consensus.encoding.expansion_limits import get_expansion_budget, spend
from consensus.model.http_route import AUTO, OFF, HttpRoute, Redirect, normalize_domain_to_ascii
from consensus.model.sizes_and_durations import is_unsigned_integer

_PORT_LABEL = "traefik.http.services.NAME.loadbalancer.server.port"
_ROUTER_OPTION = re.compile(
    r"rule|rulesyntax|entrypoints|middlewares|service|priority|observability\..*|tls(\.certresolver|\.domains.*)?"
)
_SERVICE_OPTION = re.compile(r"middlewares|loadbalancer\.(server\.(port|scheme)|sticky.*)")
ONLY_REDIRECTS_WARNING = "no route: its requests are only redirected to HTTPS"
_SECURE = re.compile(r"secure|https|tls|443", re.IGNORECASE)
_REDIRECT_ROUTE_FIELDS = ("tls", "basic_auth", "allow_from", "login", "hsts", "headers", "cors", "rate_limit")
"""The route fields that a redirect route may have."""


class LabelTranslation(Struct, kw_only=True):
    """The routes, secrets and warnings that result from one service's Traefik labels.

    Attributes:
        routers: for each route key, the location in the file of the router that supplied the route's settings.
        details: extra routes for subpaths that a middleware treats differently, keyed by (router location, route key).
        secrets: the ``htpasswd`` lines for basic auth, keyed by secret name.
    """

    routes: dict[tuple[str, str, bool], HttpRoute] = field(default_factory=dict)
    routers: dict[tuple[str, str, bool], str] = field(default_factory=dict)
    details: dict[tuple[str, tuple[str, str, bool]], list[HttpRoute]] = field(default_factory=dict)
    secrets: dict[str, str] = field(default_factory=dict)
    notes: list[DeployNote] = field(default_factory=list)
    claims: list[RouterRequestMatch] = field(default_factory=list)


class TraefikBackendServices(Struct, frozen=True):
    """A compose service's name, the Traefik services that its labels define, and its TCP ports."""

    name: str
    services: Mapping[str, Options]
    ports: tuple[int, ...]

    def choose_service_options(self, router: Options) -> Options:
        """Return the options of the Traefik service that `router` names.

        If it names none, use the only service that the labels define.

        Raises NotCarried if that service is ambiguous or defined elsewhere.
        """
        name = router.get("service", "").removesuffix("@docker")
        if "@" in name:
            raise NotCarried(f"service {name!r} is one of Traefik itself, or of another provider")
        if not name and len(self.services) > 1:
            raise NotCarried(f"expected its `service`, one of {', '.join(self.services)}")
        if not name:
            return next(iter(self.services.values()), {})
        if name in self.services:
            return self.services[name]
        # If no label defines a service, Traefik names it SERVICE-PROJECT.
        if not self.services and name.replace("_", "-").startswith(re.sub("[_.]", "-", f"{self.name}-")):
            return {}
        raise NotCarried(f"service {name!r} is not in the labels of {self.name}")


def translate_labels_to_routes(
    service: str,
    labels: Mapping[str, str],
    ports: Iterable[int],
    declared: LabelDefinitions,
    static: StaticConfig,
    *,
    is_proxy: bool,
) -> LabelTranslation:
    """Translate the Traefik labels of `service`, whose containers expose the TCP `ports`, into routes.

    Traefik's own service (`is_proxy`) gets no routes. Only the requests that its routers may match are recorded.
    """
    result, place = LabelTranslation(), f"services.{service}.labels"
    routers, middlewares = group_options_by_name(labels, "http.routers"), declared.middlewares
    if not is_traefik_enabled(labels, static):
        if routers:
            result.notes.append(DeployNote(place, "no routes: `traefik.enable` is not true"))
        return result
    for kind in ("tcp", "udp"):
        for name, options in group_options_by_name(labels, f"{kind}.routers").items():
            where = f"{place}.traefik.{kind}.routers.{name}"
            result.notes.append(DeployNote(where, "no route: only `ports` publishes TCP and UDP"))
            if kind == "tcp" and not _has_tls(options):
                result.claims += _list_tcp_router_matches(options, static, where)
    services = group_options_by_name(labels, "http.services")
    backends = TraefikBackendServices(service, services, tuple(ports))
    # If several routers match the same requests, the first in this order gets the route.
    for name in sorted(routers, key=lambda name: (-_compute_router_priority(routers[name]), name)):
        options, where = routers[name], f"{place}.traefik.http.routers.{name}"
        before, is_routed = (dict(result.routes), dict(result.routers)), False
        try:
            entry_points = _choose_entry_points(options, static)
        except NotCarried as error:
            result.notes.append(_make_no_route_warning(where, error))
            continue
        names = [*(each.middlewares for each in entry_points.values()), options.get("middlewares", "")]
        # A router without a service may still redirect.
        with suppress(NotCarried):
            names.append(backends.choose_service_options(options).get("middlewares", ""))
        spend(size=sum(map(len, names)), values=len(names))
        options = {**options, "middlewares": ",".join(names)}
        # If Traefik is not in the file, its default entry points may lack TLS. A service's only router is assumed to
        # need TLS.
        is_known = static.entry_points is not None or "entrypoints" in options or _has_tls(options)
        try:
            reject_unknown_labels(labels)
            if name in declared.conflicting_routers:
                raise NotCarried("another service has a router of this name")
            if not is_proxy:
                tls = _choose_tls_mode(
                    options, entry_points.values(), middlewares, is_known=is_known or len(routers) == 1
                )
                if tls is not None:
                    _add_router_routes(result, options, tls, where, declared, backends)
                    is_routed = True
                else:
                    result.notes.append(DeployNote(where, ONLY_REDIRECTS_WARNING))
        except NotCarried as error:
            result.routes, result.routers = before
            result.notes.append(_make_no_route_warning(where, error))
        claim = _make_router_request_match(options, entry_points, middlewares, service, where, is_routed=is_routed)
        if not is_routed and (named := options.get("service", "").removesuffix("@docker")) and named not in services:
            claim = replace(claim, service=named)
        claim = replace(claim, is_certain=is_routed and (is_known or not claim.redirected))
        result.claims += _narrow_match_to_rule(claim, options.get("rule", ""), static)
    return result


def warn_about_foreign_routers(proxy: str, labelled: LabelTranslation) -> Iterator[DeployNote]:
    """Yield a warning for each router in Traefik's own labels that targets another container's service."""
    for where, service in {claim.where: claim.service for claim in labelled.claims}.items():
        if service and service != proxy and "@" not in service:
            yield _make_no_route_warning(where, NotCarried(f"service {service!r} is not in the labels of {proxy}"))


def _make_no_route_warning(where: str, error: NotCarried) -> DeployNote:
    return DeployNote(where, f"no route: {error}; `x-hivemind: {{routes: …}}` sets one")


def _add_router_routes(
    result: LabelTranslation,
    options: Options,
    tls: str,
    where: str,
    declared: LabelDefinitions,
    backends: TraefikBackendServices,
) -> None:
    """Add the routes of one router. Raises NotCarried."""
    if "tls.options" in options:
        raise NotCarried("its `tls.options` may ask for client certificates")
    for name in options:
        if not _ROUTER_OPTION.fullmatch(name):
            raise NotCarried(f"its `{name}` is not supported, and may protect the service")
    matches = parse_router_rule(options.get("rule", ""))
    settings = RouteSettingsBuilder(
        (match[0] for match in matches),
        has_tls=tls != OFF,
        adds_tls=tls != OFF and not _has_tls(options),
        has_route_rules=declared.has_route_rules,
    )
    for name, middleware in expand_middleware_chains(options["middlewares"], declared.middlewares):
        settings.add_middleware(name, middleware)
    fields, warnings, port = settings.make_route_fields(), settings.warnings, None
    is_served = any(None not in each for each in settings.redirects.values())
    if is_served:
        given = backends.choose_service_options(options)
        port = _choose_backend_port(given, backends.ports)
        fields |= {**_translate_load_balancer(given, warnings), "port": port or ASSUMED_PORT, **TRAEFIK_DEFAULTS}
    for domain, path, is_exact in matches:
        redirects, patterns = settings.redirects[domain], tuple(settings.patterns[domain])
        route = HttpRoute(domain=domain, path=path, exact=is_exact, tls=tls, redirects=patterns)
        if (whole := redirects.get(None)) is not None:
            kept = {name: fields[name] for name in _REDIRECT_ROUTE_FIELDS if name in fields}
            route = replace(route, **kept, redirect=whole.for_exact_path(path) if is_exact else whole)
        elif is_exact and path in redirects:
            route = replace(route, redirect=redirects[path])
        else:
            route = replace(route, **fields)
            details = _list_subpath_routes(route, path, settings.strip, redirects, where, result)
            result.details[where, route.key] = list(details)
            route = _apply_prefix_stripping(route, path, settings.strip, where, result)
        _add_or_merge_route(result, route, where)
    result.secrets |= settings.secrets
    result.notes += (DeployNote(where, warning) for warning in dict.fromkeys(warnings))
    if "login" in fields and (caveat := fields["login"].forward.server.external_server_warning):
        result.notes.append(DeployNote(where, caveat))
    if is_served and port is None:
        assumed = f"port {ASSUMED_PORT} of the container is assumed; `{_PORT_LABEL}` names another"
        result.notes.append(DeployNote(where, assumed))


def _choose_entry_points(options: Options, static: StaticConfig) -> dict[str, EntryPoint]:
    """Return the router's public entry points, by name. Raises NotCarried if it has none."""
    names = [name.strip().lower() for name in options.get("entrypoints", "").split(",") if name.strip()]
    chosen = static.choose_entry_points(names)
    if not chosen and static.entry_points is None:
        raise NotCarried(f"entry point {names[0]!r} is not in this file, and may be private")
    if not chosen:
        raise NotCarried("none of its entry points is published on all addresses")
    return chosen


def _choose_tls_mode(
    options: Options, entry_points: Iterable[EntryPoint], middlewares: Middlewares, *, is_known: bool
) -> str | None:
    """Return the `tls` mode for the router's routes, or None if it only redirects to HTTPS.

    `is_known` says whether the entry points' `has_tls` can be trusted.
    """
    names = options.get("entrypoints", "")
    if _has_tls(options) or (is_known and any(each.has_tls for each in entry_points)):
        return AUTO
    priority = _compute_router_priority(options)
    if _always_redirects_to_https(options, middlewares) or all(
        each.redirects_plain_http(priority) for each in entry_points
    ):
        return None
    return AUTO if not names or _SECURE.search(names) else OFF


def _has_tls(options: Options) -> bool:
    return any(
        name.startswith("tls.") or (name == "tls" and value.lower() not in FALSE) for name, value in options.items()
    )


def _compute_router_priority(options: Options) -> int:
    given = options.get("priority", "").strip()
    return (int(given) if re.fullmatch(r"[-+]?[0-9]{1,19}", given) else 0) or len(options.get("rule", "").encode())


def _make_router_request_match(
    options: Options,
    entry_points: Mapping[str, EntryPoint],
    middlewares: Middlewares,
    service: str,
    where: str,
    *,
    is_routed: bool,
) -> RouterRequestMatch:
    """Build a `RouterRequestMatch` with the router's priority and access controls.

    The claim initially covers all domains and paths.
    """
    chain = {
        name.removesuffix("@docker"): each
        for name, each in expand_middleware_chains(options["middlewares"], middlewares)
    }
    guards = {name for name, each in chain.items() if may_restrict_access(each)}
    edits = frozenset(name for name in guards if only_modifies_requests(chain[name]))
    guards |= {name for name in options if not _ROUTER_OPTION.fullmatch(name)}
    if "@" in options.get("service", "").removesuffix("@docker") and not is_routed:
        guards.add(options["service"])
    priority, has_tls, redirects = (
        _compute_router_priority(options),
        _has_tls(options),
        _always_redirects_to_https(options, middlewares),
    )
    lanes = {(name, has_tls or each.has_tls): each for name, each in entry_points.items()}
    return RouterRequestMatch(
        where=where,
        service=service,
        priority=priority,
        guards=frozenset(guards - edits if is_routed else guards),
        edits=edits,
        lanes=frozenset(lanes),
        redirected=frozenset(
            lane for lane, each in lanes.items() if not lane[1] and (redirects or each.redirects_plain_http(priority))
        ),
    )


def _narrow_match_to_rule(claim: RouterRequestMatch, rule: str, static: StaticConfig) -> list[RouterRequestMatch]:
    """Narrow `claim` to the domains and paths that `rule` matches, overestimating if the rule is unsupported."""
    if not rule:
        # Traefik's built-in default rule matches the container name, which is not a public domain.
        return [replace(claim, priority=TOP_PRIORITY)] if static.has_default_rule else []
    return [
        replace(claim, domain=domain and normalize_domain_to_ascii(domain), path=path or "/", is_exact=is_exact)
        for domain, path, is_exact in overestimate_rule_matches(rule)
    ]


def _list_tcp_router_matches(options: Options, static: StaticConfig, where: str) -> list[RouterRequestMatch]:
    """Return the set of requests that a TCP router without TLS may intercept.

    Such a router receives the plaintext connections on its entry points before any HTTP router does.
    """
    try:
        lanes = frozenset((name, False) for name in _choose_entry_points(options, static))
    except NotCarried:
        return []
    return [RouterRequestMatch(where=where, priority=TOP_PRIORITY, guards=frozenset({"its TCP router"}), lanes=lanes)]


def _add_or_merge_route(result: LabelTranslation, route: HttpRoute, where: str) -> None:
    """Add a router's route to `result`. An HTTP router and an HTTPS router for the same path merge into one route."""
    get_expansion_budget().spend_tree(route)
    problem = next(route.problems(), None)
    if problem is not None:
        raise NotCarried(f"{problem[0]}: {problem[1]}")
    known = result.routes.get(route.key)
    if known is None:
        result.routes[route.key], result.routers[route.key] = route, where
    elif known.tls == route.tls:
        result.notes.append(DeployNote(where, f"ignored: another router has {route.domain}{route.path}, too"))
    else:
        result.routes[route.key] = replace(known if route.tls == OFF else route, keep_http=True)
        if route.tls != OFF:
            result.routers[route.key] = where


# -- settings


def _always_redirects_to_https(options: Options, middlewares: Middlewares) -> bool:
    """Return whether the router redirects all requests to HTTPS."""
    return any(
        redirects_to_https(each) for _, each in expand_middleware_chains(options.get("middlewares", ""), middlewares)
    )


def _list_subpath_routes(
    route: HttpRoute,
    path: str,
    strip: Sequence[Sequence[str]],
    redirects: Mapping[str | None, Redirect],
    where: str,
    result: LabelTranslation,
) -> Iterator[HttpRoute]:
    """Yield extra routes for subpaths of the rule's `path` that a middleware strips or redirects separately."""
    prefixes = [] if route.exact else list(dict.fromkeys(each for prefixes in strip for each in prefixes))
    spend(values=len(prefixes) ** 2)
    details = [
        _apply_prefix_stripping(replace(route, path=prefix.rstrip("/")), prefix, strip, where, result)
        for prefix in prefixes
        if prefix.rstrip("/") not in ("", route.path) and route.has(prefix)
    ]
    details += [
        HttpRoute(domain=route.domain, path=each, exact=True, tls=route.tls, redirect=redirect)
        for each, redirect in redirects.items()
        if each is not None and each.startswith(path) and route.has(each)
    ]
    for detail in details:
        get_expansion_budget().spend_tree(detail)
        if (problem := next(detail.problems(), None)) is None:
            yield detail
        else:
            result.notes.append(DeployNote(where, f"ignored: its middlewares for {detail.path}: {problem[1]}"))


def _apply_prefix_stripping(
    route: HttpRoute, path: str, strip: Iterable[Sequence[str]], where: str, result: LabelTranslation
) -> HttpRoute:
    """Apply StripPrefix middlewares to the route for `path`. Each strips the first of its prefixes that matches."""
    stripped = ""
    for prefixes in strip:
        rest = f"{path.rstrip('/')}/".removeprefix(stripped)
        stripped += next((each for each in prefixes if rest.startswith(each)), "").rstrip("/")
    if not stripped or stripped == route.path.rstrip("/"):
        return replace(route, strip_path=bool(stripped))
    if route.path.startswith(f"{stripped}/"):
        return replace(route, strip_prefix=stripped)
    result.notes.append(
        DeployNote(where, f"ignored: {stripped} is not stripped from {path}, as it ends within a segment")
    )
    return route


def _choose_backend_port(service: Options, ports: Iterable[int]) -> int | None:
    """Choose the port that a label names, or else the container's lowest, as Traefik does."""
    given = service.get("loadbalancer.server.port", "")
    return int(given) if is_unsigned_integer(given) else min(ports, default=None)


def _translate_load_balancer(given: Options, warnings: list[str]) -> dict[str, Any]:
    """Translate a Traefik service's load balancer options into route fields. Raises NotCarried."""
    for name, value in given.items():
        if name == "loadbalancer.server.url" or not name.startswith(("loadbalancer.", "middlewares")):
            raise NotCarried(f"`{name}` of its service is not supported")
        is_default = name == "loadbalancer.passhostheader" and is_true(value)
        if not (is_default or _SERVICE_OPTION.fullmatch(name)):
            warnings.append(f"ignored: `{name}` of its service")
    scheme = given.get("loadbalancer.server.scheme", "http").lower()
    sticky = any(name.startswith("loadbalancer.sticky") and value.lower() != "false" for name, value in given.items())
    return {"scheme": scheme if scheme in ("https", "h2c") else "http", "sticky": sticky}

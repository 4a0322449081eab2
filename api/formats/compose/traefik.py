"""Reads the labels of Traefik on services of compose files as routes. Pure.

What would leave a service open to more clients than Traefik lets in gets no route. Other settings that have no
counterpart are ignored. Notes name both.

Sources: Traefik 3, "Docker & Swarm routing configuration", "Rules & Priority" and "HTTP Middlewares". Names of options
are not case-sensitive.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from api.formats.apply.notes import Note
from api.formats.compose.redirect_regex import WELL_KNOWN, translate_redirect
from api.formats.compose.traefik_forward_auth import translate_forward_auth
from api.formats.compose.traefik_labels import Declared, Middlewares, Options, check_labels, is_enabled, read_named
from api.formats.compose.traefik_overlaps import ALWAYS, Claim
from api.formats.compose.traefik_rules import NotCarried, estimate_rule, read_rule
from api.formats.compose.traefik_static import FALSE, EntryPoint, Static
from api.formats.route_defaults import ASSUMED_PORT, TRAEFIK_DEFAULTS
from consensus.model.expansion import TooLarge, get_allowance, spend
from consensus.model.http_route import AUTO, OFF, HttpRoute, Redirect, ascii_domain
from consensus.model.namespace import name_from
from consensus.model.quantity import is_count
from consensus.model.route_login import RouteLogin

_PORT_LABEL = "traefik.http.services.NAME.loadbalancer.server.port"
_ROUTER_OPTION = re.compile(
    r"rule|rulesyntax|entrypoints|middlewares|service|priority|observability\..*|tls(\.certresolver|\.domains.*)?"
)
_KEEPS_PATH = re.compile(r"(https://)?\$\$?\{?1\}?/?")
"""Replacements of redirects that only add a slash or HTTPS, and so hide nothing."""
ONLY_REDIRECTS = "no route: its requests are only redirected to HTTPS"
_SECURE = re.compile(r"secure|https|tls|443", re.IGNORECASE)
_OF_REDIRECTS = ("tls", "basic_auth", "allow_from", "login", "hsts")
"""The settings that a route with a redirect may have."""
_HARMLESS = frozenset((
    "circuitbreaker", "compress", "contenttype", "errors", "grpcweb", "headers", "inflightreq",
    "ratelimit", "retry", "stripprefixregex",
))  # fmt: skip
"""Middlewares that let no client in or out."""
_REQUEST_HEADER = "headers.customrequestheaders."
_PLAIN_HEADERS = frozenset((
    "connection", "front-end-https", "upgrade", "x-forwarded-port", "x-forwarded-prefix", "x-forwarded-proto",
    "x-forwarded-protocol", "x-forwarded-scheme", "x-forwarded-ssl", "x-scheme", "x-script-name", "x-url-scheme",
))  # fmt: skip
"""Request headers that only describe the connection. Overwriting any other may keep clients from forging a login."""


class Labelled(Struct, kw_only=True):
    """What the labels of one service ask for.

    Attributes:
        routers: the place of the router whose settings a route has, by the route's key.
        details: by a router's place and the key of its route, the routes for paths below it that a middleware treats
            differently.
        secrets: the lines of ``htpasswd`` by the name of the secret.
    """

    routes: dict[tuple[str, str, bool], HttpRoute] = field(default_factory=dict)
    routers: dict[tuple[str, str, bool], str] = field(default_factory=dict)
    details: dict[tuple[str, tuple[str, str, bool]], list[HttpRoute]] = field(default_factory=dict)
    secrets: dict[str, str] = field(default_factory=dict)
    notes: list[Note] = field(default_factory=list)
    claims: list[Claim] = field(default_factory=list)


class Backends(Struct, frozen=True):
    """A service of the compose file: its name, the services of Traefik in its labels, and its TCP ports."""

    name: str
    services: Mapping[str, Options]
    ports: tuple[int, ...]

    def choose(self, router: Options) -> Options:
        """Return the options of the service that the router names, or else of the only one. Raises NotCarried."""
        name = router.get("service", "").removesuffix("@docker")
        if "@" in name:
            raise NotCarried(f"service {name!r} is one of Traefik itself, or of another provider")
        if not name and len(self.services) > 1:
            raise NotCarried(f"expected its `service`, one of {', '.join(self.services)}")
        if not name:
            return next(iter(self.services.values()), {})
        if name in self.services:
            return self.services[name]
        # Without labels for it, the service is called SERVICE-PROJECT.
        if not self.services and name.replace("_", "-").startswith(re.sub("[_.]", "-", f"{self.name}-")):
            return {}
        raise NotCarried(f"service {name!r} is not in the labels of {self.name}")


def translate_labels(
    service: str, labels: Mapping[str, str], ports: Iterable[int], declared: Declared, static: Static, *, is_proxy: bool
) -> Labelled:
    """Return the routes of `service`, whose containers have the TCP `ports`.

    Traefik itself (`is_proxy`) has only claims.
    """
    result, place = Labelled(), f"services.{service}.labels"
    routers, middlewares = read_named(labels, "http.routers"), declared.middlewares
    if not is_enabled(labels, static):
        if routers:
            result.notes.append(Note(place, "no routes: `traefik.enable` is not true"))
        return result
    for kind in ("tcp", "udp"):
        for name, options in read_named(labels, f"{kind}.routers").items():
            where = f"{place}.traefik.{kind}.routers.{name}"
            result.notes.append(Note(where, "no route: only `ports` publishes TCP and UDP"))
            if kind == "tcp" and not _has_tls(options):
                result.claims += _list_tcp_claims(options, static, where)
    services = read_named(labels, "http.services")
    # Of routers with the same requests, the first one gets the route.
    for name in sorted(routers, key=lambda name: (-_priority(routers[name]), name)):
        options, where = routers[name], f"{place}.traefik.http.routers.{name}"
        before, is_routed = (dict(result.routes), dict(result.routers)), False
        try:
            entry_points = _choose_entry_points(options, static)
        except NotCarried as error:
            result.notes.append(_note_no_route(where, error))
            continue
        names = (*(each.middlewares for each in entry_points.values()), options.get("middlewares", ""))
        spend(size=sum(map(len, names)), values=len(names))
        options = {**options, "middlewares": ",".join(names)}
        # Of a Traefik outside of the file, the default entry points may have no TLS. A service's only router needs it.
        is_known = static.entry_points is not None or "entrypoints" in options or _has_tls(options)
        try:
            check_labels(labels)
            if name in declared.conflicting_routers:
                raise NotCarried("another service has a router of this name")
            if not is_proxy:
                tls = _choose_tls(options, entry_points.values(), middlewares, is_known=is_known or len(routers) == 1)
                if tls is not None:
                    _add_routes(result, options, tls, where, middlewares, Backends(service, services, tuple(ports)))
                    is_routed = True
                else:
                    result.notes.append(Note(where, ONLY_REDIRECTS))
        except NotCarried as error:
            result.routes, result.routers = before
            result.notes.append(_note_no_route(where, error))
        claim = _make_claim(options, entry_points, middlewares, service, where, is_routed=is_routed)
        if not is_routed and (named := options.get("service", "").removesuffix("@docker")) and named not in services:
            claim = replace(claim, service=named)
        claim = replace(claim, is_certain=is_routed and (is_known or not claim.redirected))
        result.claims += _list_claims(claim, options.get("rule", ""), static)
    return result


def _note_no_route(where: str, error: NotCarried) -> Note:
    return Note(where, f"no route: {error}; `x-hivemind: {{routes: …}}` sets one")


def _add_routes(
    result: Labelled, options: Options, tls: str, where: str, middlewares: Middlewares, backends: Backends
) -> None:
    """Add the routes of one router. Raises NotCarried."""
    settings = _translate_settings(options, tls, middlewares, where, result)
    matches = read_rule(options.get("rule", ""))
    domains = dict.fromkeys(match[0] for match in matches)
    if refused := [domain for domain in domains for hosts in settings["hosts"] if domain not in hosts]:
        raise NotCarried(f"{refused[0]} is not among the `allowedHosts` of its middlewares")
    redirects = _find_redirects(options, middlewares, domains, where, result, has_tls=tls != OFF)
    port = None
    is_served = any(None not in redirects[domain] for domain in domains)
    if is_served:
        given = backends.choose(options)
        port = _choose_port(given, backends.ports)
        settings |= {**_translate_balancing(given), "port": port or ASSUMED_PORT, **TRAEFIK_DEFAULTS}
    for domain, path, is_exact in matches:
        route = HttpRoute(domain=domain, path=path, exact=is_exact, tls=tls)
        if (whole := redirects[domain].get(None)) is not None:
            fields = {name: settings[name] for name in _OF_REDIRECTS if name in settings}
            route = replace(route, **fields, redirect=whole.of_path(path) if is_exact else whole)
        elif is_exact and path in redirects[domain]:
            route = replace(route, redirect=redirects[domain][path])
        else:
            route = replace(
                route, **{name: value for name, value in settings.items() if name not in ("strip", "hosts")}
            )
            details = _list_details(route, path, settings["strip"], redirects[domain], where, result)
            result.details[where, route.key] = list(details)
            route = _apply_strip(route, path, settings["strip"], where, result)
        _add(result, route, where)
    if "login" in settings and (caveat := settings["login"].forward.server.caveat):
        result.notes.append(Note(where, caveat))
    if is_served and port is None:
        assumed = f"port {ASSUMED_PORT} of the container is assumed; `{_PORT_LABEL}` names another"
        result.notes.append(Note(where, assumed))


def _choose_entry_points(options: Options, static: Static) -> dict[str, EntryPoint]:
    """Return the router's public entry points, by name. Raises NotCarried if it has none."""
    names = [name.strip().lower() for name in options.get("entrypoints", "").split(",") if name.strip()]
    chosen = static.choose_entry_points(names)
    if not chosen and static.entry_points is None:
        raise NotCarried(f"entry point {names[0]!r} is not in this file, and may be private")
    if not chosen:
        raise NotCarried("none of its entry points is published on all addresses")
    return chosen


def _choose_tls(
    options: Options, entry_points: Iterable[EntryPoint], middlewares: Middlewares, *, is_known: bool
) -> str | None:
    """Return the `tls` of the router's routes; None if all its requests are redirected to HTTPS.

    `is_known`: whether `has_tls` of the entry points counts.
    """
    names = options.get("entrypoints", "")
    if _has_tls(options) or (is_known and any(each.has_tls for each in entry_points)):
        return AUTO
    priority = _priority(options)
    if _redirects(options, middlewares) or all(each.redirects(priority) for each in entry_points):
        return None
    return AUTO if not names or _SECURE.search(names) else OFF


def _has_tls(options: Options) -> bool:
    return any(
        name.startswith("tls.") or (name == "tls" and value.lower() not in FALSE) for name, value in options.items()
    )


def _priority(options: Options) -> int:
    given = options.get("priority", "").strip()
    return (int(given) if re.fullmatch(r"[-+]?[0-9]{1,19}", given) else 0) or len(options.get("rule", "").encode())


def _make_claim(
    options: Options,
    entry_points: Mapping[str, EntryPoint],
    middlewares: Middlewares,
    service: str,
    where: str,
    *,
    is_routed: bool,
) -> Claim:
    """Return the router's claim to all domains and paths."""
    guards = {name.removesuffix("@docker") for name in _expand_chain(options["middlewares"], middlewares)}
    guards = {name for name in guards if _may_refuse(middlewares.get(name, {}))}
    guards |= {name for name in options if not _ROUTER_OPTION.fullmatch(name)}
    if "@" in options.get("service", "").removesuffix("@docker") and not is_routed:
        guards.add(options["service"])
    priority, has_tls, redirects = _priority(options), _has_tls(options), _redirects(options, middlewares)
    lanes = {(name, has_tls or each.has_tls): each for name, each in entry_points.items()}
    return Claim(
        where=where,
        service=service,
        priority=priority,
        guards=frozenset(guards),
        lanes=frozenset(lanes),
        redirected=frozenset(
            lane for lane, each in lanes.items() if not lane[1] and (redirects or each.redirects(priority))
        ),
    )


def _list_claims(claim: Claim, rule: str, static: Static) -> list[Claim]:
    """Return the parts of `claim` that the router may get; more than these if its rule is not understood."""
    if not rule:
        # Traefik's own default is the name of the container, which is no public domain.
        return [replace(claim, priority=ALWAYS)] if static.has_default_rule else []
    return [
        replace(claim, domain=domain and ascii_domain(domain), path=path or "/", is_exact=is_exact)
        for domain, path, is_exact in estimate_rule(rule)
    ]


def _list_tcp_claims(options: Options, static: Static, where: str) -> list[Claim]:
    """Return a TCP router without TLS gets the plain connections of its entry points before any HTTP router."""
    try:
        lanes = frozenset((name, False) for name in _choose_entry_points(options, static))
    except NotCarried:
        return []
    return [Claim(where=where, priority=ALWAYS, guards=frozenset({"its TCP router"}), lanes=lanes)]


def _may_refuse(middleware: Options) -> bool:
    if _KEEPS_PATH.fullmatch(middleware.get("redirectregex.replacement", "")) or _rewrites_well_known(middleware):
        return False
    passing = {*_HARMLESS, "redirectscheme", "stripprefix", "buffering"}
    return not middleware or any(
        option.partition(".")[0] not in passing
        or option.startswith("headers.allowedhosts")
        or (option.startswith(_REQUEST_HEADER[:-1]) and option.removeprefix(_REQUEST_HEADER) not in _PLAIN_HEADERS)
        for option in middleware
    )


def _rewrites_well_known(middleware: Options) -> bool:
    """Return whether the middleware is a ReplacePathRegex for public paths, as in Nextcloud's files."""
    regex = middleware.get("replacepathregex.regex", "").replace("\\.", ".").removeprefix("^")
    is_alone = all(option.startswith("replacepathregex.") for option in middleware)
    return is_alone and regex.startswith(WELL_KNOWN) and "|" not in re.sub(r"\([^()]*\)", "", regex)


def _add(result: Labelled, route: HttpRoute, where: str) -> None:
    """Add the route of a router. A router for HTTP and one for HTTPS make one route."""
    get_allowance().spend_tree(route)
    problem = next(route.problems(), None)
    if problem is not None:
        raise NotCarried(f"{problem[0]}: {problem[1]}")
    known = result.routes.get(route.key)
    if known is None:
        result.routes[route.key], result.routers[route.key] = route, where
    elif known.tls == route.tls:
        result.notes.append(Note(where, f"ignored: another router has {route.domain}{route.path}, too"))
    else:
        result.routes[route.key] = replace(known if route.tls == OFF else route, keep_http=True)
        if route.tls != OFF:
            result.routers[route.key] = where


# -- settings


def _translate_settings(
    options: Options, tls: str, middlewares: Middlewares, where: str, result: Labelled
) -> dict[str, Any]:
    """Return the fields of the router's routes.

    `strip` has the prefixes of each StripPrefix, and `hosts` lists of allowed ones.
    """
    if "tls.options" in options:
        raise NotCarried("its `tls.options` may ask for client certificates")
    for name in options:
        if not _ROUTER_OPTION.fullmatch(name):
            raise NotCarried(f"its `{name}` is not supported, and may protect the service")
    settings: dict[str, Any] = {"tls": tls, "strip": [], "hosts": []}
    for name in _expand_chain(options.get("middlewares", ""), middlewares):
        _add_middleware(settings, name, middlewares.get(name.removesuffix("@docker"), {}), where, result)
    return settings


def _find_redirects(
    options: Options, middlewares: Middlewares, domains: Iterable[str], where: str, result: Labelled, *, has_tls: bool
) -> dict[str, dict[str | None, Redirect]]:
    """Return the redirects by patterns for each domain, as `translate_redirect` does. The first middleware wins."""
    found: dict[str, dict[str | None, Redirect]] = {domain: {} for domain in domains}
    for name in _expand_chain(options.get("middlewares", ""), middlewares):
        chosen = middlewares.get(name.removesuffix("@docker"), {})
        for domain in found if "redirectregex.regex" in chosen else ():
            try:
                found[domain] = translate_redirect(chosen, domain, has_tls=has_tls) | found[domain]
            except TooLarge:
                raise
            except ValueError as error:
                if _may_refuse(chosen):
                    raise NotCarried(f"middleware {name!r} may hide paths: {error}") from None
                result.notes.append(Note(where, f"ignored: `redirectregex.regex` of middleware {name!r}: {error}"))
    return found


def _redirects(options: Options, middlewares: Middlewares) -> bool:
    """Return whether the router redirects all requests to HTTPS."""
    names = _expand_chain(options.get("middlewares", ""), middlewares)
    chosen = (middlewares.get(name.removesuffix("@docker"), {}) for name in names)
    return any(
        each.get("redirectscheme.scheme") == "https"
        or (each.get("redirectregex.regex", "").lstrip("^").startswith("http://") and not _may_refuse(each))
        for each in chosen
    )


def _expand_chain(names: str, middlewares: Middlewares, depth: int = 0) -> Iterator[str]:
    spend(size=len(names), values=1 + names.count(","))
    for name in filter(None, map(str.strip, names.split(","))):
        inner = middlewares.get(name.removesuffix("@docker"), {}).get("chain.middlewares")
        if inner is None or depth > 10:
            yield name
        else:
            yield from _expand_chain(inner, middlewares, depth + 1)


def _add_middleware(settings: dict[str, Any], name: str, options: Options, where: str, result: Labelled) -> None:
    if not options:
        raise NotCarried(f"middleware {name!r} is not in this file exactly once, and may protect the service")
    spend(size=sum(map(len, options.values())), values=sum(1 + value.count(",") for value in options.values()))
    if any(option.startswith("forwardauth.") for option in options):
        login = RouteLogin(forward=translate_forward_auth(name, options))
        if settings.setdefault("login", login) != login:
            raise NotCarried(f"middleware {name!r} asks for a second login")
        if settings["strip"]:
            raise NotCarried(f"middleware {name!r} would get the whole path: name it before `stripPrefix`")
        return
    for option, value in options.items():
        kind = option.partition(".")[0]
        match option:
            case "basicauth.users":
                secret = name_from(f"{name.removesuffix('@docker')}.users")
                # `docker compose config` writes a dollar sign as two.
                lines = value.replace("$$", "$").split(",")
                result.secrets[secret] = "".join(f"{line.strip()}\n" for line in lines)
                if settings.setdefault("basic_auth", secret) != secret:
                    raise NotCarried(f"middleware {name!r} asks for a second login")
            case "basicauth.realm" | "basicauth.removeheader" if "basicauth.users" in options:
                pass
            case "headers.allowedhosts":
                settings["hosts"].append([each.strip().lower() for each in value.split(",")])
            case "redirectscheme.scheme" if value != "https":
                raise NotCarried(f"middleware {name!r} redirects to {value!r}")
            case "ipallowlist.sourcerange" | "ipwhitelist.sourcerange":
                ranges = tuple(each.strip() for each in value.split(","))
                settings["allow_from"] = _intersect(settings.get("allow_from", ranges), ranges)
            case "stripprefix.prefixes":
                settings["strip"].append([each.strip() for each in value.split(",") if each.strip()])
            case "compress":
                settings["compress"] = value.lower() not in FALSE
            case _ if kind == "compress":
                settings["compress"] = True
                result.notes.append(Note(where, f"ignored: `{option}` of middleware {name!r}: text is sent with gzip"))
            case "headers.stsseconds" if is_count(value):
                settings["hsts"] = f"{int(value)}s" if int(value) else None
            case "headers.customrequestheaders.x-forwarded-proto" if value == "https" and settings["tls"] != OFF:
                pass  # Routes send it anyway.
            case "buffering.maxrequestbodybytes":
                settings["max_body"] = int(value) if is_count(value) and int(value) else None
            case _ if kind in ("redirectregex", "redirectscheme", "stripprefix", "buffering"):
                pass
            case _ if not _may_refuse({option: value}) or _rewrites_well_known(options):
                result.notes.append(Note(where, f"ignored: `{option}` of middleware {name!r}"))
            case _:
                raise NotCarried(f"`{option}` of middleware {name!r} is not supported, and may protect the service")


def _intersect(first: tuple[str, ...], second: tuple[str, ...]) -> tuple[str, ...]:
    """Return the ranges of the clients that pass both lists. Raises NotCarried."""
    if first == second:
        return first
    try:
        ones, others = ([ipaddress.ip_network(each, strict=False) for each in texts] for texts in (first, second))
    except ValueError as error:
        raise NotCarried(f"allow_from: {error}") from None
    spend(values=len(ones) * len(others) // 10)
    pairs = ((one, other) for one in ones for other in others if one.version == other.version and one.overlaps(other))
    common = tuple(dict.fromkeys(str(max(pair, key=lambda each: each.prefixlen)) for pair in pairs))
    if not common:
        raise NotCarried("no address is in all of its allow lists")
    return common


def _list_details(
    route: HttpRoute,
    path: str,
    strip: Sequence[Sequence[str]],
    redirects: Mapping[str | None, Redirect],
    where: str,
    result: Labelled,
) -> Iterator[HttpRoute]:
    """Yield routes for the paths within `path`, that of the rule, which are stripped or redirected on their own."""
    prefixes = [] if route.exact else list(dict.fromkeys(each for prefixes in strip for each in prefixes))
    spend(values=len(prefixes) ** 2)
    details = [
        _apply_strip(replace(route, path=prefix.rstrip("/")), prefix, strip, where, result)
        for prefix in prefixes
        if prefix.rstrip("/") not in ("", route.path) and route.has(prefix)
    ]
    details += [
        HttpRoute(domain=route.domain, path=each, exact=True, tls=route.tls, redirect=redirect)
        for each, redirect in redirects.items()
        if each is not None and each.startswith(path) and route.has(each)
    ]
    for detail in details:
        get_allowance().spend_tree(detail)
        if (problem := next(detail.problems(), None)) is None:
            yield detail
        else:
            result.notes.append(Note(where, f"ignored: its middlewares for {detail.path}: {problem[1]}"))


def _apply_strip(
    route: HttpRoute, path: str, strip: Iterable[Sequence[str]], where: str, result: Labelled
) -> HttpRoute:
    """Return the route of `path` with what the middlewares strip: each the first of its prefixes that matches."""
    stripped = ""
    for prefixes in strip:
        rest = f"{path.rstrip('/')}/".removeprefix(stripped)
        stripped += next((each for each in prefixes if rest.startswith(each)), "").rstrip("/")
    if not stripped or stripped == route.path.rstrip("/"):
        return replace(route, strip_path=bool(stripped))
    if route.path.startswith(f"{stripped}/"):
        return replace(route, strip_prefix=stripped)
    result.notes.append(Note(where, f"ignored: {stripped} is not stripped from {path}, as it ends within a segment"))
    return route


def _choose_port(service: Options, ports: Iterable[int]) -> int | None:
    """Choose the port that a label names, or else the container's lowest, as Traefik does."""
    given = service.get("loadbalancer.server.port", "")
    return int(given) if is_count(given) else min(ports, default=None)


def _translate_balancing(given: Options) -> dict[str, Any]:
    scheme = given.get("loadbalancer.server.scheme", "http").lower()
    sticky = any(name.startswith("loadbalancer.sticky") and value.lower() != "false" for name, value in given.items())
    return {"scheme": scheme if scheme in ("https", "h2c") else "http", "sticky": sticky}

"""Reads the labels of Traefik on services of compose files as routes. Pure.

What would leave a service open to more clients than Traefik lets in gets no route. Other settings that have no
counterpart are ignored. Notes name both.

Sources: Traefik 3, "Docker & Swarm routing configuration", "Rules & Priority" and "HTTP Middlewares". Names of options
are not case-sensitive.
"""

from __future__ import annotations

import ipaddress
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from api.stacks.notes import Note
from api.stacks.redirect_regex import redirect_of
from api.stacks.traefik_overlaps import Claim
from api.stacks.traefik_static import TRUE, Static
from consensus.model.http_route import AUTO, OFF, HttpRoute, Redirect
from consensus.model.namespace import name_from
from consensus.model.quantity import is_count

IMAGE = re.compile(r"(?:.*/)?traefik(?:[:@].*)?")
_PREFIX = "traefik.http."
_DEFAULT_PORT = 80
_PORT_LABEL = "traefik.http.services.NAME.loadbalancer.server.port"
_TOKEN = re.compile(r"""\s*(?:(&&|\|\||[()!])|(\w+)\(((?:\s*(?:`[^`]*`|"[^"]*")\s*,?)+)\))\s*""")
_TEXT = re.compile(r"""`([^`]*)`|"([^"]*)\"""")
_SECURE = re.compile(r"secure|https|tls|443", re.IGNORECASE)
_PUBLIC = re.compile(r"(web|http)[-_]?(s|secure|secured|insecure)?|(in)?secure")
"""The usual names of public entry points, for files without their Traefik."""
_ROUTER_OPTION = re.compile(
    r"rule|rulesyntax|entrypoints|middlewares|service|priority|observability\..*|tls(\.certresolver|\.domains.*)?"
)
_KEEPS_PATH = re.compile(r"(https://)?\$\$?\{?1\}?/?")
"""Replacements of redirects that only add a slash or HTTPS, and so hide nothing."""
_OF_REDIRECTS = ("tls", "basic_auth", "allow_from")
"""The settings that a route with a redirect may have."""
_HARMLESS = frozenset((
    "circuitbreaker", "compress", "contenttype", "errors", "grpcweb", "headers", "inflightreq",
    "ratelimit", "retry",
))  # fmt: skip
"""Middlewares that let no client in or out."""
Options = Mapping[str, str]
Middlewares = Mapping[str, Options]
"""The options of each middleware by its name, such as ``basicauth.users``."""


class NotCarried(Exception):
    """A router has no counterpart. The text is the reason."""


class Labelled(Struct, kw_only=True):
    """What the labels of one service ask for.

    Attributes:
        secrets: the lines of ``htpasswd`` by the name of the secret.
    """

    routes: dict[tuple[str, str, bool], HttpRoute] = field(default_factory=dict)
    secrets: dict[str, str] = field(default_factory=dict)
    notes: list[Note] = field(default_factory=list)
    claims: list[Claim] = field(default_factory=list)


def is_enabled(labels: Mapping[str, str], static: Static) -> bool:
    """Whether Traefik reads these labels of a service."""
    given = [value.lower() in TRUE for label, value in labels.items() if label.lower() == "traefik.enable"]
    return all(given) if given else static.exposes_by_default


def middlewares_of(labels: Iterable[Mapping[str, str]]) -> Middlewares:
    """The middlewares that the labels of any service declare. Others may name them."""
    found: dict[str, dict[str, str]] = defaultdict(dict)
    for each in labels:
        for name, options in _named(each, "middlewares").items():
            found[name] |= options
    return found


def _named(labels: Mapping[str, str], kind: str) -> dict[str, dict[str, str]]:
    """The options of the `kind` ``routers``, ``services`` or ``middlewares``, by name."""
    found: dict[str, dict[str, str]] = defaultdict(dict)
    for label, value in labels.items():
        if label.lower().startswith(f"{_PREFIX}{kind}."):
            name, _, option = label[len(f"{_PREFIX}{kind}.") :].partition(".")
            found[name][option.lower()] = value
    return found


def labelled(
    place: str, labels: Mapping[str, str], ports: Iterable[int], middlewares: Middlewares, static: Static
) -> Labelled:
    """The routes of the service at `place`, whose containers have the TCP `ports`."""
    result = Labelled()
    routers = _named(labels, "routers")
    if not is_enabled(labels, static):
        if routers:
            result.notes.append(Note(f"{place}.labels", "no routes: `traefik.enable` is not true"))
        return result
    services = _named(labels, "services")
    others = (re.match(r"traefik\.(tcp|udp)\.routers\.[^.]+", label, re.IGNORECASE) for label in labels)
    for router in sorted({found[0] for found in others if found}):
        result.notes.append(Note(f"{place}.labels.{router}", "no route: only `ports` publishes TCP and UDP"))
    # A router that only leads to HTTPS counts where no other one has the same requests.
    for name in sorted(routers, key=lambda name: (_redirects(routers[name], middlewares), name)):
        options = routers[name]
        where = f"{place}.labels.{_PREFIX}routers.{name}"
        is_reached = is_routed = False
        try:
            options = _behind_entry_points(options, static)
            is_reached = True
            routes_before = dict(result.routes)
            settings = _settings(options, middlewares, where, result)
            matches = _matches(options.get("rule", ""))
            redirects = _domain_redirects(
                options, middlewares, dict.fromkeys(match[0] for match in matches), where, result
            )
            port = None
            is_served = any(match[0] not in redirects for match in matches)
            if is_served:
                settings |= _balancing(services, options)
                port = _port(services, options, ports)
                settings["port"] = port or _DEFAULT_PORT
            for domain, path, is_exact in matches:
                if domain in redirects:
                    fields = {name: settings[name] for name in _OF_REDIRECTS if name in settings}
                    fields["redirect"] = redirects[domain].of_path(path) if is_exact else redirects[domain]
                else:
                    fields = _stripped(settings, path)
                route = HttpRoute(domain=domain, path=path, exact=is_exact, **fields)
                if route.key not in result.routes or not _redirects(options, middlewares):
                    _add(result, route, where)
            if is_served and port is None:
                assumed = f"port {_DEFAULT_PORT} of the container is assumed; `{_PORT_LABEL}` names another"
                result.notes.append(Note(where, assumed))
            is_routed = True
        except NotCarried as error:
            if is_reached:
                result.routes = routes_before
            result.notes.append(Note(where, f"no route: {error}; `x-hivemind: {{routes: …}}` sets one"))
        if is_reached:
            result.claims += _list_claims(options, middlewares, where, is_routed=is_routed)
    return result


def _behind_entry_points(options: Options, static: Static) -> dict[str, str]:
    """The router's options, with the middlewares of all its public entry points before its own. Raises NotCarried."""
    names = [name.strip().lower() for name in options.get("entrypoints", "").split(",") if name.strip()]
    if static.entry_points is None:
        if names and not any(map(_PUBLIC.fullmatch, names)):
            raise NotCarried(f"entry point {names[0]!r} is not in this file, and may be private")
        return dict(options)
    chosen = (
        each for name, each in sorted(static.entry_points.items()) if name in names or (not names and each.is_default)
    )
    public = [each.middlewares for each in chosen if each.is_public]
    if not public:
        raise NotCarried("none of its entry points is published on all addresses")
    return {**options, "middlewares": ",".join((*public, options.get("middlewares", "")))}


def _list_claims(options: Options, middlewares: Middlewares, where: str, *, is_routed: bool) -> list[Claim]:
    """The requests that the router may get; more than these if its rule is not understood."""
    guards = {name.removesuffix("@docker") for name in _chain(options.get("middlewares", ""), middlewares)}
    guards = {name for name in guards if _may_refuse(middlewares.get(name, {}))}
    guards |= {name for name in options if not _ROUTER_OPTION.fullmatch(name)}
    if "@" in options.get("service", "").removesuffix("@docker") and not is_routed:
        guards.add(options["service"])
    if _redirects(options, middlewares) and options.get("entrypoints") and not _SECURE.search(options["entrypoints"]):
        # Its requests reach no service.
        return []
    rule, priority = options.get("rule", ""), options.get("priority", "")
    try:
        matches = _either(list(_tokens(rule, is_strict=False)))
    except NotCarried:
        matches = [(None, "", False)]
    return [
        Claim(
            where=where,
            domain=domain and domain.lower(),
            path=path or "/",
            is_exact=is_exact,
            priority=(int(priority) if is_count(priority) else 0) or len(rule),
            guards=frozenset(guards),
            is_routed=is_routed,
        )
        for domain, path, is_exact in matches
    ]


def _may_refuse(middleware: Options) -> bool:
    passing = {*_HARMLESS, "redirectscheme", "stripprefix", "buffering"}
    return not middleware or any(
        option.partition(".")[0] not in passing or option.startswith("headers.customrequestheaders")
        for option in middleware
    )


def _add(result: Labelled, route: HttpRoute, where: str) -> None:
    """A router for HTTP and one for HTTPS make one route."""
    problem = next(route.problems(), None)
    if problem is not None:
        raise NotCarried(f"{problem[0]}: {problem[1]}")
    known = result.routes.get(route.key)
    if known is None:
        result.routes[route.key] = route
    elif known.tls == route.tls:
        result.notes.append(Note(where, f"ignored: another router has {route.domain}{route.path}, too"))
    else:
        result.routes[route.key] = replace(known if route.tls == OFF else route, keep_http=True)


# -- rules


Match = tuple[str | None, str, bool]
"""A domain, or None for any; a path, or "" for any; and whether only this path matches, not those below it."""


def _matches(rule: str) -> list[tuple[str, str, bool]]:
    """The domains and paths of the requests for which `rule` holds. Raises NotCarried."""
    tokens = list(_tokens(rule))
    matches = _either(tokens)
    if tokens or not matches:
        raise NotCarried(f"expected a rule such as Host(`shop.example.com`), got {rule!r}")
    found = []
    for domain, path, is_exact in dict.fromkeys(matches):
        if domain is None:
            raise NotCarried(f"expected Host(…) in each part of the rule, got {rule!r}")
        found.append((domain, path or "/", is_exact))
    return found


def _tokens(rule: str, *, is_strict: bool = True) -> Iterator[str | list[Match]]:
    """Operators and brackets, and the matches of functions. Unless `is_strict`, unknown functions match everything."""
    position = 0
    while position < len(rule):
        token = _TOKEN.match(rule, position)
        if token is None:
            raise NotCarried(f"{rule[position:]!r} in the rule is not understood")
        position = token.end()
        operator, function, arguments = token.groups()
        if operator == "!":
            raise NotCarried("`!` in a rule is not supported")
        if operator:
            yield operator
            continue
        texts = [first or second for first, second in _TEXT.findall(arguments)]
        match function.lower():
            case "host":
                yield [(text, "", False) for text in texts]
            case "path" | "pathprefix":
                yield [(None, text, function.lower() == "path") for text in texts]
            case _ if not is_strict:
                yield [(None, "", False)]
            case _:
                raise NotCarried(f"{function}(…) in a rule is not supported")


def _either(tokens: list[str | list[Match]]) -> list[Match]:
    matches = _both(tokens)
    while tokens and tokens[0] == "||":
        tokens.pop(0)
        matches = matches + _both(tokens)
    return matches


def _both(tokens: list[str | list[Match]]) -> list[Match]:
    matches = _one(tokens)
    while tokens and tokens[0] == "&&":
        tokens.pop(0)
        others = _one(tokens)
        matches = [both for one in matches for other in others if (both := _joined(one, other)) is not None]
    return matches


def _one(tokens: list[str | list[Match]]) -> list[Match]:
    token = tokens.pop(0) if tokens else ""
    if isinstance(token, list):
        return token
    matches = _either(tokens) if token == "(" else []
    if token != "(" or not tokens or tokens.pop(0) != ")":
        raise NotCarried("the rule is not complete")
    return matches


def _joined(one: Match, other: Match) -> Match | None:
    """The match of what both match; None if that is nothing."""
    domain = one[0] or other[0]
    outer, inner = sorted((one[1:], other[1:]))
    if other[0] not in (None, domain) or outer[1] or not inner[0].startswith(outer[0]):
        return None
    return domain, *inner


# -- settings


def _settings(options: Options, middlewares: Middlewares, where: str, result: Labelled) -> dict[str, Any]:
    """The fields of the router's routes. `strip` has the prefixes that are stripped."""
    if "tls.options" in options:
        raise NotCarried("its `tls.options` may ask for client certificates")
    for name in options:
        if not _ROUTER_OPTION.fullmatch(name):
            raise NotCarried(f"its `{name}` is not supported, and may protect the service")
    entries = options.get("entrypoints", "")
    has_tls = any(name.startswith("tls") and value.lower() != "false" for name, value in options.items())
    is_secure = has_tls or not entries or _SECURE.search(entries) or _redirects(options, middlewares)
    settings: dict[str, Any] = {"tls": AUTO if is_secure else OFF, "strip": []}
    for name in _chain(options.get("middlewares", ""), middlewares):
        _add_middleware(settings, name, middlewares.get(name.removesuffix("@docker"), {}), where, result)
    return settings


def _domain_redirects(
    options: Options, middlewares: Middlewares, domains: Iterable[str], where: str, result: Labelled
) -> dict[str, Redirect]:
    """The redirects of the router's domains by patterns. The first middleware that has one for a domain wins."""
    found: dict[str, Redirect] = {}
    for name in _chain(options.get("middlewares", ""), middlewares):
        chosen = middlewares.get(name.removesuffix("@docker"), {})
        for domain in domains if "redirectregex.regex" in chosen else ():
            try:
                redirect = redirect_of(chosen, domain.lower())
            except ValueError as error:
                if not _KEEPS_PATH.fullmatch(chosen.get("redirectregex.replacement", "")):
                    raise NotCarried(f"middleware {name!r} may hide paths: {error}") from None
                result.notes.append(Note(where, f"ignored: `redirectregex.regex` of middleware {name!r}: {error}"))
                continue
            if redirect is not None:
                found.setdefault(domain, redirect)
    return found


def _redirects(options: Options, middlewares: Middlewares) -> bool:
    """Whether the router redirects all requests to HTTPS."""
    names = _chain(options.get("middlewares", ""), middlewares)
    chosen = (middlewares.get(name.removesuffix("@docker"), {}) for name in names)
    return any(each.get("redirectscheme.scheme") == "https" for each in chosen)


def _chain(names: str, middlewares: Middlewares, depth: int = 0) -> Iterator[str]:
    for name in filter(None, map(str.strip, names.split(","))):
        inner = middlewares.get(name.removesuffix("@docker"), {}).get("chain.middlewares")
        if inner is None or depth > 10:
            yield name
        else:
            yield from _chain(inner, middlewares, depth + 1)


def _add_middleware(settings: dict[str, Any], name: str, options: Options, where: str, result: Labelled) -> None:
    if not options:
        raise NotCarried(f"middleware {name!r} is not in this file, and may protect the service")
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
            case "basicauth.realm" | "basicauth.removeheader":
                pass
            case "ipallowlist.sourcerange" | "ipwhitelist.sourcerange":
                ranges = tuple(each.strip() for each in value.split(","))
                settings["allow_from"] = _intersect(settings.get("allow_from", ranges), ranges)
            case "stripprefix.prefixes":
                settings["strip"] += [each.strip().rstrip("/") for each in value.split(",")]
            case "buffering.maxrequestbodybytes":
                settings["max_body"] = int(value) if is_count(value) and int(value) else None
            case _ if kind in ("redirectregex", "redirectscheme", "stripprefix", "buffering"):
                pass
            case _ if not _may_refuse({option: value}):
                result.notes.append(Note(where, f"ignored: `{option}` of middleware {name!r}"))
            case _:
                raise NotCarried(f"`{option}` of middleware {name!r} is not supported, and may protect the service")


def _intersect(first: tuple[str, ...], second: tuple[str, ...]) -> tuple[str, ...]:
    """The ranges of the clients that pass both lists. Raises NotCarried."""
    if first == second:
        return first
    try:
        ones, others = ([ipaddress.ip_network(each, strict=False) for each in texts] for texts in (first, second))
    except ValueError as error:
        raise NotCarried(f"allow_from: {error}") from None
    pairs = ((one, other) for one in ones for other in others if one.version == other.version and one.overlaps(other))
    common = tuple(dict.fromkeys(str(max(pair, key=lambda each: each.prefixlen)) for pair in pairs))
    if not common:
        raise NotCarried("no address is in all of its allow lists")
    return common


def _stripped(settings: Mapping[str, Any], path: str) -> dict[str, Any]:
    fields = {name: value for name, value in settings.items() if name != "strip"}
    return {**fields, "strip_path": path != "/" and path.rstrip("/") in settings["strip"]}


def _service(services: Mapping[str, Options], options: Options) -> Options:
    """The options of the service that the router names, or else of the only one."""
    name = options.get("service", "").removesuffix("@docker")
    if "@" in name:
        raise NotCarried(f"service {name!r} is one of Traefik itself, or of another provider")
    if name:
        return services.get(name, {})
    return next(iter(services.values())) if len(services) == 1 else {}


def _port(services: Mapping[str, Options], options: Options, ports: Iterable[int]) -> int | None:
    """As in Traefik, the lowest port of the container where no label names one."""
    given = _service(services, options).get("loadbalancer.server.port", "")
    return int(given) if is_count(given) else min(ports, default=None)


def _balancing(services: Mapping[str, Options], options: Options) -> dict[str, Any]:
    given = _service(services, options)
    scheme = given.get("loadbalancer.server.scheme", "http").lower()
    sticky = any(name.startswith("loadbalancer.sticky") and value.lower() != "false" for name, value in given.items())
    return {"scheme": scheme if scheme in ("https", "h2c") else "http", "sticky": sticky}

"""Reads the labels of Traefik on services of compose files as routes. Pure.

What would leave a service open to more clients than Traefik lets in gets no route. Other settings that have no
counterpart are ignored. Notes name both.

Sources: Traefik 3, "Docker & Swarm routing configuration", "Rules & Priority" and "HTTP Middlewares". Names of options
are not case-sensitive.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from api.stacks.notes import Note
from api.stacks.redirect_regex import redirect_of
from consensus.model.http_route import AUTO, OFF, HttpRoute, Redirect
from consensus.model.namespace import name_from
from consensus.model.quantity import is_count

IMAGE = re.compile(r"(?:(?:docker\.io/)?(?:library/)?)traefik(?:[:@].*)?")
_PREFIX = "traefik.http."
_DEFAULT_PORT = 80
_PORT_LABEL = "traefik.http.services.NAME.loadbalancer.server.port"
_TOKEN = re.compile(r"""\s*(?:(&&|\|\||[()!])|(\w+)\(((?:\s*(?:`[^`]*`|"[^"]*")\s*,?)+)\))\s*""")
_TEXT = re.compile(r"""`([^`]*)`|"([^"]*)\"""")
_SECURE = re.compile(r"secure|https|tls|443", re.IGNORECASE)
_YES = ("true", "")
_OF_REDIRECTS = ("tls", "basic_auth", "allow_from")
"""The settings that a route with a redirect may have."""
_HARMLESS = frozenset((
    "addprefix", "circuitbreaker", "compress", "contenttype", "errors", "grpcweb", "headers", "inflightreq",
    "ratelimit", "replacepath", "replacepathregex", "retry",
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


def labelled(place: str, labels: Mapping[str, str], ports: Iterable[int], middlewares: Middlewares) -> Labelled:
    """The routes of the service at `place`, whose containers have the TCP `ports`."""
    result = Labelled()
    if labels.get("traefik.enable", "true").lower() not in _YES:
        return result
    services = _named(labels, "services")
    routers = _named(labels, "routers")
    # A router that only leads to HTTPS counts where no other one has the same requests.
    for name in sorted(routers, key=lambda name: (_redirects(routers[name], middlewares), name)):
        options = routers[name]
        where = f"{place}.labels.{_PREFIX}routers.{name}"
        try:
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
        except NotCarried as error:
            result.notes.append(Note(where, f"no route: {error}; `x-hivemind: {{routes: …}}` sets one"))
    return result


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


def _tokens(rule: str) -> Iterator[str | list[Match]]:
    """Operators and brackets, and the matches of functions."""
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
                settings["basic_auth"] = secret
            case "basicauth.realm" | "basicauth.removeheader" | "basicauth.headerfield":
                pass
            case "ipallowlist.sourcerange" | "ipwhitelist.sourcerange":
                settings["allow_from"] = tuple(each.strip() for each in value.split(","))
            case "stripprefix.prefixes":
                settings["strip"] += [each.strip().rstrip("/") for each in value.split(",")]
            case "buffering.maxrequestbodybytes":
                settings["max_body"] = int(value) if is_count(value) and int(value) else None
            case _ if kind in ("redirectregex", "redirectscheme", "stripprefix", "buffering"):
                pass
            case _ if kind in _HARMLESS:
                result.notes.append(Note(where, f"ignored: `{option}` of middleware {name!r}"))
            case _:
                raise NotCarried(f"`{option}` of middleware {name!r} is not supported, and may protect the service")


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

"""Translates the middlewares of a Traefik router into route settings. Pure.

Traefik applies middlewares in the order in which the router lists them. A Hivemind route has a fixed order: allow list,
rate limit, login, redirects, prefix stripping, rewrites, request headers. An option is unsupported if routes lack it,
or cannot apply it at that position. If such an option may protect the service, the router gets no route. Other
unsupported options are ignored with a warning.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from api.formats.compose.traefik.forward_auth import translate_forward_auth
from api.formats.compose.traefik.headers import (
    CORS_OPTIONS,
    REQUEST_HEADER,
    is_response_header_option,
    list_response_headers,
    translate_cors,
)
from api.formats.compose.traefik.labels import Middlewares, Options, is_true, split_comma_list, unescape_dollars
from api.formats.compose.traefik.path_rewrites import (
    parse_literal_path,
    translate_pattern_redirect,
    translate_prefix_stripping,
    translate_rewrite,
)
from api.formats.compose.traefik.redirect_regex import WELL_KNOWN, translate_redirect
from api.formats.compose.traefik.rules import NotCarried
from api.formats.compose.traefik.static_config import FALSE
from consensus.encoding.expansion_limits import TooLarge, spend
from consensus.model.http_route import MAX_PATTERNS, Redirect
from consensus.model.namespace import make_valid_name
from consensus.model.rate_limit import RateLimit
from consensus.model.route_headers import RouteHeaders, find_header_problem
from consensus.model.route_login import RouteLogin
from consensus.model.route_patterns import PathRewrite, PatternRedirect
from consensus.model.sizes_and_durations import is_unsigned_integer

_KEEPS_PATH = re.compile(r"(https://)?\$\$?\{?1\}?/?")
"""Matches redirect replacements that only add a slash or HTTPS, and so restrict no access."""
_NON_GUARD_MIDDLEWARES = frozenset((
    "buffering", "circuitbreaker", "compress", "contenttype", "errors", "grpcweb", "headers", "inflightreq",
    "ratelimit", "redirectscheme", "retry", "stripprefix", "stripprefixregex",
))  # fmt: skip
"""Middleware types that do no access control."""
_HARMLESS_OPTIONS = frozenset(("basicauth.realm", "ipallowlist.rejectstatuscode"))
_REWRITING = ("addprefix", "replacepath", "replacepathregex")
_PLAIN_HEADERS = frozenset((
    "connection", "front-end-https", "upgrade", "x-forwarded-port", "x-forwarded-prefix", "x-forwarded-proto",
    "x-forwarded-protocol", "x-forwarded-scheme", "x-forwarded-ssl", "x-scheme", "x-script-name", "x-url-scheme",
))  # fmt: skip
"""Request headers that only describe the connection.

A middleware that overwrites any other header may be there to stop clients from forging a login.
"""
_GROUPED_OPTIONS = frozenset((
    "addprefix.prefix", "replacepath.path", "replacepathregex.regex", "replacepathregex.replacement",
    "redirectregex.regex", "redirectregex.replacement", "redirectregex.permanent",
    "ratelimit.average", "ratelimit.period", "ratelimit.burst", *CORS_OPTIONS,
))  # fmt: skip
_IGNORED_OPTIONS = frozenset((
    "redirectscheme.permanent", "stripprefix.forceslash", "headers.forcestsheader",
    "buffering.memrequestbodybytes", "buffering.memresponsebodybytes",
))  # fmt: skip


def expand_middleware_chains(names: str, middlewares: Middlewares, depth: int = 0) -> Iterator[tuple[str, Options]]:
    """Yield each middleware's name and options, expanding chains. Unknown middlewares have empty options."""
    spend(size=len(names), values=1 + names.count(","))
    for name in split_comma_list(names):
        options = middlewares.get(name.removesuffix("@docker"), {})
        if list(options) != ["chain.middlewares"] or depth > 10:
            yield name, options
        else:
            yield from expand_middleware_chains(options["chain.middlewares"], middlewares, depth + 1)


def may_restrict_access(middleware: Options) -> bool:
    """Return whether dropping this middleware could weaken the service's access control."""
    if len(_list_middleware_types(middleware)) != 1:
        return True
    if _KEEPS_PATH.fullmatch(middleware.get("redirectregex.replacement", "")) or _rewrites_well_known_paths(middleware):
        return False
    return any(
        option.partition(".")[0] not in _NON_GUARD_MIDDLEWARES
        or option.startswith("headers.allowedhosts")
        or (option.startswith(REQUEST_HEADER[:-1]) and option.removeprefix(REQUEST_HEADER) not in _PLAIN_HEADERS)
        for option in middleware
    )


def only_modifies_requests(middleware: Options) -> bool:
    """Return whether the middleware only modifies requests, and never rejects one."""
    kinds = _list_middleware_types(middleware)
    return len(kinds) == 1 and kinds[0] in (*_REWRITING, "headers") and "headers.allowedhosts" not in middleware


def redirects_to_https(middleware: Options) -> bool:
    """Return whether the middleware redirects all plain HTTP requests to HTTPS."""
    is_for_http = middleware.get("redirectregex.regex", "").lstrip("^").startswith("http://")
    return middleware.get("redirectscheme.scheme") == "https" or (is_for_http and not may_restrict_access(middleware))


def _list_middleware_types(middleware: Options) -> list[str]:
    return sorted({option.partition(".")[0] for option in middleware})


def _rewrites_well_known_paths(middleware: Options) -> bool:
    """Return whether the middleware is a ReplacePathRegex for public paths, as in Nextcloud's files."""
    regex = middleware.get("replacepathregex.regex", "").replace("\\.", ".").removeprefix("^")
    return regex.startswith(WELL_KNOWN) and "|" not in re.sub(r"\([^()]*\)", "", regex)


class RouteSettingsBuilder:
    """Accumulates the route settings that result from one router's middlewares.

    Attributes:
        strip: the prefixes of each StripPrefix middleware that comes before any rewrite.
        redirects: for each domain, the redirects keyed by exact path; the key None means all paths.
        patterns: the regex redirects that cannot be reduced to exact paths, keyed by domain.
        secrets: the ``htpasswd`` lines for basic auth, keyed by secret name.
    """

    def __init__(self, domains: Iterable[str], *, has_tls: bool, adds_tls: bool, has_route_rules: bool) -> None:
        """Start with no middlewares, for a router that serves `domains`.

        `adds_tls` says whether the route uses HTTPS although the router used plain HTTP. `has_route_rules` says whether
        the cluster's feature level supports headers, CORS, rate limits and patterns.
        """
        self._has_tls, self._adds_tls, self._has_route_rules = has_tls, adds_tls, has_route_rules
        self._fields: dict[str, Any] = {}
        self._request: dict[str, str] = {}
        self._response: dict[str, str] = {}
        self._user_header = ""
        self._rewrites: list[PathRewrite] = []
        self.strip: list[list[str]] = []
        self.redirects: dict[str, dict[str | None, Redirect]] = {domain: {} for domain in domains}
        self.patterns: dict[str, list[PatternRedirect]] = {domain: [] for domain in self.redirects}
        self.secrets: dict[str, str] = {}
        self.warnings: list[str] = []

    @property
    def _changes_path_or_host(self) -> bool:
        return bool(self._rewrites) or "Host" in self._request

    def make_route_fields(self) -> dict[str, Any]:
        """Return the fields that all of the router's routes share."""
        headers = RouteHeaders(request=self._request, response=self._response, user=self._user_header)
        own = {"headers": None if headers == RouteHeaders() else headers, "rewrites": tuple(self._rewrites)}
        return self._fields | own

    def add_middleware(self, name: str, options: Options) -> None:
        """Apply the router's next middleware. Raises NotCarried."""
        if not options:
            raise NotCarried(f"middleware {name!r} is not in this file exactly once, and may protect the service")
        spend(size=sum(map(len, options.values())), values=sum(1 + value.count(",") for value in options.values()))
        kind, *others = _list_middleware_types(options)
        if others:
            raise NotCarried(f"middleware {name!r} is both `{kind}` and `{others[0]}`, which Traefik refuses")
        if kind == "forwardauth":
            self._add_forward_auth(name, options)
            return
        if kind in _REWRITING:
            with self._handle_unsupported_option(name, options, kind):
                self._add_rewrite(translate_rewrite(kind, options))
        elif kind == "redirectregex":
            self._add_redirects(name, options)
        elif kind == "ratelimit":
            with self._handle_unsupported_option(name, options, kind):
                self._add_rate_limit(options)
        elif kind == "headers":
            self._add_response_headers(name, options)
        elif kind == "basicauth":
            self._add_basic_auth_users(name, options)
        elif kind in ("ipallowlist", "ipwhitelist") and f"{kind}.sourcerange" not in options:
            raise NotCarried(f"middleware {name!r} has no `sourceRange`")
        for option, value in options.items():
            if (
                option not in _GROUPED_OPTIONS
                and option not in _IGNORED_OPTIONS
                and not is_response_header_option(option)
            ):
                self._add_option(name, option, value)

    def _add_option(self, name: str, option: str, value: str) -> None:
        match option:
            case "basicauth.users":
                pass
            case "basicauth.removeheader":
                if is_true(value):
                    with self._handle_unsupported_option(name, None, option):
                        self._set_request_header("Authorization", "")
            case "basicauth.headerfield":
                with self._handle_unsupported_option(name, {option: value}, option):
                    self._set_request_header(value.title(), "")
                    self._user_header = value.title()
                    del self._request[self._user_header]
            case "headers.allowedhosts":
                hosts = set(split_comma_list(value.lower()))
                if refused := [domain for domain in self.redirects if domain not in hosts]:
                    raise NotCarried(f"{refused[0]} is not among the `allowedHosts` of its middlewares")
            case "redirectscheme.scheme":
                if value != "https":
                    raise NotCarried(f"middleware {name!r} redirects to {value!r}")
            case "redirectscheme.port" if value == "443":
                pass
            case "ipallowlist.sourcerange" | "ipwhitelist.sourcerange":
                ranges = tuple(each.strip() for each in value.split(","))
                self._fields["allow_from"] = _intersect_allow_lists(self._fields.get("allow_from", ranges), ranges)
            case "stripprefix.prefixes":
                self._add_prefix_stripping(name, option, [(each, re.escape(each)) for each in split_comma_list(value)])
            case "stripprefixregex.regex":
                self._add_prefix_stripping(
                    name, option, [(parse_literal_path(each), each) for each in split_comma_list(value)]
                )
            case "compress":
                self._fields["compress"] = value.lower() not in FALSE
            case _ if option.startswith("compress."):
                self._fields["compress"] = True
                self.warnings.append(f"ignored: `{option}` of middleware {name!r}: text is sent with gzip")
            case "headers.stsseconds" if is_unsigned_integer(value):
                # The first middleware wins, because a response passes through it last.
                if int(value):
                    self._fields.setdefault("hsts", f"{int(value)}s")
            case "headers.customrequestheaders.x-forwarded-proto" if value == "https" and self._has_tls:
                self._request.pop("X-Forwarded-Proto", None)  # Routes send it anyway.
            case "headers.customrequestheaders.x-forwarded-for" if value:
                self.warnings.append(f"ignored: `{option}` of middleware {name!r}: it has the client's address")
            case _ if option.startswith(REQUEST_HEADER):
                with self._handle_unsupported_option(name, {option: value}, option):
                    self._set_request_header(option.removeprefix(REQUEST_HEADER).title(), unescape_dollars(value))
            case "buffering.maxrequestbodybytes" if is_unsigned_integer(value):
                if int(value):
                    self._fields["max_body"] = min(int(value), self._fields.get("max_body", int(value)))
            case _ if option.startswith("ratelimit.sourcecriterion."):
                self.warnings.append(f"ignored: `{option}` of middleware {name!r}: limits are per client address")
            case _ if option in _HARMLESS_OPTIONS or not may_restrict_access({option: value}):
                self.warnings.append(f"ignored: `{option}` of middleware {name!r}")
            case _:
                raise NotCarried(f"`{option}` of middleware {name!r} is not supported, and may protect the service")

    @contextmanager
    def _handle_unsupported_option(self, name: str, dropped: Options | None, option: str) -> Iterator[None]:
        """Handle a ValueError from translating an option inside the `with` block.

        Raises NotCarried if the `dropped` options may protect the service. Otherwise, records a warning.
        """
        try:
            yield
        except TooLarge:
            raise
        except ValueError as error:
            if dropped is not None and may_restrict_access(dropped):
                raise NotCarried(f"`{option}` of middleware {name!r} may protect the service: {error}") from None
            self.warnings.append(f"ignored: `{option}` of middleware {name!r}: {error}")

    def _require_route_rule_support(self) -> None:
        if not self._has_route_rules:
            raise ValueError("deploy again when all nodes are upgraded")

    def _add_basic_auth_users(self, name: str, options: Options) -> None:
        if "basicauth.users" not in options:
            raise NotCarried(f"`{min(options)}` of middleware {name!r} is not supported without `users`")
        if "Authorization" in self._request:
            raise NotCarried(f"middleware {name!r} would get the client's `Authorization`: name it before `headers`")
        secret = make_valid_name(f"{name.removesuffix('@docker')}.users")
        lines = unescape_dollars(options["basicauth.users"]).split(",")
        self.secrets[secret] = "".join(f"{line.strip()}\n" for line in lines)
        if self._fields.setdefault("basic_auth", secret) != secret:
            raise NotCarried(f"middleware {name!r} asks for a second login")

    def _add_forward_auth(self, name: str, options: Options) -> None:
        auth = translate_forward_auth(name, options)
        if self._fields.setdefault("login", RouteLogin(forward=auth)).forward != auth:
            raise NotCarried(f"middleware {name!r} asks for a second login")
        if self.strip:
            raise NotCarried(f"middleware {name!r} would get the whole path: name it before `stripPrefix`")
        if any(not each.pattern.replace("\\", "").lstrip("^").startswith(WELL_KNOWN) for each in self._rewrites):
            raise NotCarried(f"middleware {name!r} would get the client's path: name it before those that rewrite it")
        if self._rewrites:
            self._rewrites.clear()
            self.warnings.append(f"ignored: the rewrites of {WELL_KNOWN} before middleware {name!r}: name it first")
        for header in (*self._request, *filter(None, [self._user_header])):
            if header.lower() not in _PLAIN_HEADERS:
                raise NotCarried(f"middleware {name!r} would get the client's `{header}`: name it before `headers`")

    def _set_request_header(self, header: str, value: str) -> None:
        self._require_route_rule_support()
        if problem := find_header_problem(header, value, is_request=True):
            raise ValueError(problem)
        self._request[header] = value
        if header == self._user_header:
            self._user_header = ""

    def _add_response_headers(self, name: str, options: Options) -> None:
        for option, header, value in list_response_headers(options):
            with self._handle_unsupported_option(name, None, option):
                self._require_route_rule_support()
                if problem := find_header_problem(header, value, is_request=False):
                    raise ValueError(problem)
                if "$NONCE" in value:
                    raise ValueError("routes generate no nonces")
                # The first middleware wins, because a response passes through it last.
                if header != "Strict-Transport-Security" or "hsts" not in self._fields:
                    self._response.setdefault(header, unescape_dollars(value))
        if given := CORS_OPTIONS.intersection(options):
            with self._handle_unsupported_option(name, None, min(given)):
                self._require_route_rule_support()
                cors = translate_cors(options, is_behind_login="basic_auth" in self._fields or "login" in self._fields)
                if self._fields.setdefault("cors", cors) != cors:
                    raise ValueError("an earlier middleware has the settings for CORS")

    def _add_rate_limit(self, options: Options) -> None:
        average, burst = options.get("ratelimit.average", "0"), options.get("ratelimit.burst", "1")
        if not (is_unsigned_integer(average) and is_unsigned_integer(burst)):
            raise ValueError("expected whole numbers as `average` and `burst`")
        if not int(average):
            return
        self._require_route_rule_support()
        limit = RateLimit(requests=int(average), period=options.get("ratelimit.period", "1s"), burst=int(burst) or 1)
        for field, problem in limit.problems():
            raise ValueError(f"{field}: {problem}")
        if self._fields.setdefault("rate_limit", limit) != limit:
            raise ValueError("a route has one rate limit, and an earlier middleware sets it")

    def _add_rewrite(self, rewrite: PathRewrite) -> None:
        self._require_route_rule_support()
        if len(self._rewrites) == MAX_PATTERNS:
            raise ValueError(f"a route has at most {MAX_PATTERNS} rewrites")
        self._rewrites.append(rewrite)

    def _add_prefix_stripping(self, name: str, option: str, prefixes: list[tuple[str | None, str]]) -> None:
        """Add a prefix-stripping middleware, as literal prefixes if possible, or else as a rewrite.

        `prefixes` holds (literal path, regex) pairs. The path is None if the regex matches more than one path.
        """
        paths = [path for path, _ in prefixes if path is not None]
        if len(paths) == len(prefixes) and not self._rewrites:
            self.strip.append(paths)
            return
        with self._handle_unsupported_option(name, None, option):
            self._add_rewrite(translate_prefix_stripping(pattern for _, pattern in prefixes))
            self.warnings.append(f"middleware {name!r} strips its prefix without sending X-Forwarded-Prefix")

    def _add_redirects(self, name: str, options: Options) -> None:
        """Add a RedirectRegex middleware. The first middleware that matches a request wins.

        Redirects of whole domains and exact paths are preferred to patterns, because they need no running replica.
        """
        for domain, known in self.redirects.items():
            try:
                found = translate_redirect(options, domain, has_tls=self._has_tls)
            except TooLarge:
                raise
            except ValueError:
                found = None
            if found is not None and not (found and self._changes_path_or_host):
                self.redirects[domain] = found | known
            elif None not in known:
                hides_nothing = found is not None and None not in found
                with self._handle_unsupported_option(name, None if hides_nothing else options, "redirectregex.regex"):
                    self._add_pattern_redirect(self.patterns[domain], options)

    def _add_pattern_redirect(self, known: list[PatternRedirect], options: Options) -> None:
        if self.strip or self._changes_path_or_host:
            raise ValueError("name it before the middlewares that change the path or the host")
        self._require_route_rule_support()
        if len(known) == MAX_PATTERNS:
            raise ValueError(f"a route has at most {MAX_PATTERNS} redirects")
        known.append(translate_pattern_redirect(options, adds_tls=self._adds_tls))


def _intersect_allow_lists(first: tuple[str, ...], second: tuple[str, ...]) -> tuple[str, ...]:
    """Return the intersection of two IP allow lists. Raises NotCarried if it is empty or a range is invalid."""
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

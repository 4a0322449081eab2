"""HTTP routes: the domains and paths at which clients reach an app, on ports 80 and 443 of every node."""

import re
import unicodedata
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Annotated, Any, Literal
from urllib.parse import unquote, urlsplit

from msgspec import Meta, Struct
from msgspec.structs import force_setattr, replace

from consensus.model.address_validation import find_cidr_problems
from consensus.model.forward_auth import ForwardAuth
from consensus.model.health_check import ProbePort
from consensus.model.namespace import Reference
from consensus.model.rate_limit import RateLimit
from consensus.model.route_headers import Cors, RouteHeaders
from consensus.model.route_login import RouteLogin
from consensus.model.route_patterns import REDIRECT_STATUSES, PathRewrite, PatternRedirect
from consensus.model.sizes_and_durations import (
    Duration,
    Memory,
    catch_parse_problems,
    duration_problems,
    duration_s,
    memory_bytes,
)

AUTO = "auto"
OFF = "off"
WILDCARD = "*."
MAX_TIMEOUT_S = (2**31 - 1) // 1000
"""HAProxy stores timeouts as a 31-bit number of milliseconds."""
NO_TIMEOUT = "24d"
"""The `timeout` for routes imported from a configuration that has no time limit."""
_DEFAULT_HOLD = "60s"
_MAX_HOLD_S = 3600
_LABEL = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_DOMAIN = re.compile(rf"(\*\.)?{_LABEL}(\.{_LABEL})*")
_PATH = re.compile(r"/([A-Za-z0-9._~!$&'()*+,;=:@/-]|%[0-9A-Fa-f]{2})*")
_ESCAPED_CONTROL = re.compile(r"%[01]|%7[Ff]")
_ADDRESS = re.compile(r"https?://[A-Za-z0-9.-]+(:[0-9]{1,5})?" + rf"({_PATH.pattern})?")
_QUERY_TEXT = r"([A-Za-z0-9._~!$&'()*+,;=:@/?-]|%[0-9A-Fa-f]{2})*"
_QUERY = re.compile(rf"(\?{_QUERY_TEXT})?(#{_QUERY_TEXT})?")
_SHORT_FORM = re.compile(r"(?:(https?)://)?([^/=:\s]+)(/[^\s]*?)?(?:=([a-z0-9-]+))?")
MAX_PATTERNS = 16
"""The maximum number of rewrites per route. The same limit applies to redirects."""
_PROXY_ONLY_FIELDS = (
    "durable_responses",
    "port",
    "scheme",
    "strip_path",
    "strip_prefix",
    "timeout",
    "max_body",
    "sticky",
    "compress",
    "rewrites",
)


class Redirect(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An HTTP redirect. A plain string is shorthand for a redirect with only `to` set.

    Attributes:
        to: an address such as ``https://www.example.com``.
        status: 301 or 308 (permanent); 302, 303 or 307 (temporary). Only 307 and 308 preserve a POST.
        keep_path: append the request's path and query; only the query if the route is `exact` and `to` has a path. If
            false, `to` is used unchanged, and may have a query.
    """

    to: Annotated[str, Meta(max_length=1024)]
    status: int = 308
    keep_path: bool = True

    def for_exact_path(self, path: str) -> Redirect:
        """Return the redirect for an `exact` route at `path`, with `path` appended to `to` if `keep_path` is set.

        This is needed because an exact route does not append the request's path to a target URL that already has a
        path.
        """
        return replace(self, to=self.to.rstrip("/") + path) if self.keep_path else self


class HttpRoute(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A domain or path that every node proxies to the app's replicas.

    Attributes:
        domain: such as ``shop.example.com``, or ``*.example.com`` for all names one level below. It is stored in lower
            case, and with international names in ASCII.
        path: the path prefix. The longest match wins.
        exact: match only `path` itself, before all other routes.
        port: a container port or the name of one, by default the app's only TCP port.
        scheme: the protocol that the replicas speak; h2c is HTTP/2 without TLS, as for gRPC. Their certificates are not
            verified.
        tls: ``auto`` for an ACME certificate, ``off`` for plain HTTP, or a custom certificate's name.
        keep_http: also serve plain HTTP, instead of redirecting it to HTTPS.
        strip_path: remove `path` before forwarding.
        redirect: redirect to this URL instead of proxying.
        basic_auth: a secret in ``htpasswd`` format.
        allow_from: the allowed client address ranges, such as ``10.0.0.0/8``; by default all.
        timeout: how long a replica may be silent before or during a response. WebSockets may be idle for this long, and
            at least an hour.
        max_body: the request size limit, such as ``10M``; none by default.
        sticky: keep each client on one replica, with a cookie.
        login: clients must log in first. Replicas get the user's name in the header ``Remote-User``.
        compress: compress text with gzip, for clients that accept it, unless the replica has done so.
        hsts: how long browsers use only HTTPS after a visit, such as ``180d``. ``0s`` revokes it.
        probe: the path for uptime checks; by default `path`. ``off`` disables them.
        strip_prefix: remove only this prefix of `path`, such as ``/api`` of ``/api/v1``.
        durable_responses: delay the successful response to a write until the replicated volumes of the namespace have
            that write on a second node, so that a failover cannot lose it.
        hold_timeout: how long a request waits while the app, or a service that it depends on, is being updated,
            restarted, moved or failed over. With ``0s``, requests never wait.
        headers: request and response headers to set or remove.
        cors: cross-origin resource sharing: which other sites may call the route from a browser.
        rate_limit: the maximum rate of requests that one client address may send.
        redirects: regular expressions for URLs to redirect. The first one that changes the URL applies.
        rewrites: regular expressions that change the path for replicas, in turn, after a prefix has been stripped.
    """

    domain: Annotated[str, Meta(min_length=1, max_length=255)]
    path: Annotated[str, Meta(max_length=1024)] = "/"
    exact: bool = False
    port: ProbePort | None = None
    scheme: Literal["http", "https", "h2c"] = "http"
    tls: Annotated[str, Meta(min_length=1, max_length=255)] = AUTO
    keep_http: bool = False
    strip_path: bool = False
    redirect: Annotated[str, Meta(max_length=1024)] | Redirect | None = None
    basic_auth: Reference | None = None
    allow_from: tuple[str, ...] = ()
    timeout: Duration = "60s"
    max_body: Memory | None = None
    sticky: bool = False
    login: RouteLogin | None = None
    compress: bool = False
    hsts: Duration | None = None
    probe: Annotated[str, Meta(max_length=1024)] = ""
    strip_prefix: Annotated[str, Meta(max_length=1024)] = ""
    durable_responses: bool = False
    hold_timeout: Duration = _DEFAULT_HOLD
    headers: RouteHeaders | None = None
    cors: Cors | None = None
    rate_limit: RateLimit | None = None
    redirects: Annotated[tuple[PatternRedirect, ...], Meta(max_length=MAX_PATTERNS)] = ()
    rewrites: Annotated[tuple[PathRewrite, ...], Meta(max_length=MAX_PATTERNS)] = ()

    def __post_init__(self) -> None:
        """Normalize the fields so that equivalent routes compare equal.

        Invalid values are left unchanged for `problems` to report.
        """
        force_setattr(self, "domain", normalize_domain_to_ascii(self.domain))
        force_setattr(self, "path", (self.path if self.exact else self.path.rstrip("/")) or "/")
        if self.hold_timeout == _DEFAULT_HOLD:
            # msgspec omits a default value only if it is the identical object, and nodes at feature level 5 stop
            # applying the log at an entry that contains this field.
            force_setattr(self, "hold_timeout", _DEFAULT_HOLD)

    @property
    def key(self) -> tuple[str, str, bool]:
        """The domain, path and `exact` flag. Only one app at a time may own this combination."""
        return self.domain, self.path, self.exact

    @property
    def stripped_prefix(self) -> str:
        """The path prefix that is removed before a request is forwarded, or "" if there is none."""
        return self.path if self.strip_path and self.path != "/" else self.strip_prefix

    @property
    def is_guarded(self) -> bool:
        return self.basic_auth is not None or bool(self.allow_from) or self.login is not None

    @property
    def login_groups(self) -> tuple[str, ...]:
        """The user groups allowed by the cluster's built-in login page. Empty if the route does not use that login."""
        return () if self.login is None else self.login.groups

    @property
    def forward_auth(self) -> ForwardAuth | None:
        return None if self.login is None else self.login.forward

    @property
    def decoded_path(self) -> str:
        """The canonical form of `path`: percent-decoded, with repeated slashes collapsed."""
        path = re.sub("/+", "/", unquote(self.path, errors="surrogateescape"))
        return (path if self.exact else path.rstrip("/")) or "/"

    @property
    def address(self) -> str:
        """The public URL of the route. For a wildcard domain, the URL contains the ``*``."""
        return f"{'http' if self.tls == OFF else 'https'}://{self.domain}{self.path}"

    @property
    def redirection(self) -> Redirect | None:
        """The `redirect` field as a `Redirect`, with the string shorthand expanded."""
        return Redirect(to=self.redirect) if isinstance(self.redirect, str) else self.redirect

    @property
    def timeout_s(self) -> float:
        return duration_s(self.timeout)

    @property
    def hold_timeout_s(self) -> float:
        """The `hold_timeout` in seconds. Always 0 for a redirect, which needs no replica."""
        return duration_s(self.hold_timeout) if self.redirect is None else 0.0

    @property
    def max_body_bytes(self) -> int | None:
        return None if self.max_body is None else memory_bytes(self.max_body)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        yield from catch_parse_problems("domain", validate_domain, self.domain)
        yield from self.path_problems()
        yield from catch_parse_problems("max_body", lambda _: self.max_body_bytes, self.max_body)
        unread = list(duration_problems(self, ("timeout",), positive=("timeout",)))
        yield from unread
        if not unread and self.timeout_s > MAX_TIMEOUT_S:
            yield "timeout", f"expected at most {MAX_TIMEOUT_S}s, which is nearly 25 days, got {self.timeout}"
        unread = list(catch_parse_problems("hold_timeout", duration_s, self.hold_timeout))
        yield from unread
        if not unread and self.hold_timeout_s > _MAX_HOLD_S:
            yield "hold_timeout", f"expected at most {_MAX_HOLD_S}s, got {self.hold_timeout}"
        for i, each in enumerate(self.allow_from):
            yield from find_cidr_problems(f"allow_from[{i}]", each, strict=False)
        if self.redirection is not None:
            yield from self._redirect_problems(self.redirection)
        if self.strip_prefix and self.strip_path:
            yield "strip_prefix", "expected none with strip_path, which strips the whole path of the route"
        elif self.strip_prefix and not f"{self.path}/".startswith(f"{self.strip_prefix}/"):
            yield "strip_prefix", f"expected the first segments of {self.path}, got {self.strip_prefix!r}"
        if self.hsts is not None:
            yield from catch_parse_problems("hsts", duration_s, self.hsts)
        if self.probe not in ("", OFF) and not (_PATH.fullmatch(self.probe) and self.has(self.probe)):
            example = self.path if self.exact else f"{self.path.rstrip('/')}/health"
            yield "probe", f"expected off, or a path of this route such as {example}, got {self.probe!r}"
        if self.login is not None:
            yield from ((f"login.{name}", text) for name, text in self.login.problems())
        if self.login_groups and (self.tls == OFF or self.keep_http):
            yield "login", "expected a route with HTTPS only, without `tls: off` and `keep_http`"
        yield from self.rule_problems()

    def rule_problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each error in the headers, CORS, rate limit, redirects and rewrites."""
        parts = [(name, getattr(self, name)) for name in ("headers", "cors", "rate_limit")]
        for name in ("redirects", "rewrites"):
            parts += [(f"{name}[{i}]", each) for i, each in enumerate(getattr(self, name))]
        for place, part in parts:
            if part is not None:
                yield from ((f"{place}.{name}", text) for name, text in part.problems())
        if self.headers is not None and self.headers.user and self.basic_auth is None:
            yield "headers.user", "expected none without basic_auth"
        if self.rate_limit is not None and self.basic_auth is not None and self.login_groups:
            yield "rate_limit", "expected none on a route with both basic_auth and login.groups"

    def path_problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each error in `path`."""
        if not _PATH.fullmatch(self.path) or "//" in self.path:
            yield "path", f"expected a path such as /api, with other characters as %XX, got {self.path!r}"
        elif _ESCAPED_CONTROL.search(self.path):
            yield "path", f"expected a path without control characters, got {self.path!r}"
        elif not {".", ".."}.isdisjoint(self.decoded_path.split("/")):
            yield "path", f"expected a path without the segments . and .., got {self.path!r}"

    def _redirect_problems(self, redirect: Redirect) -> Iterator[tuple[str, str]]:
        to = "redirect" if isinstance(self.redirect, str) else "redirect.to"
        address = _ADDRESS.match(redirect.to)
        if address is None or not _QUERY.fullmatch(redirect.to, address.end()):
            plain = ", without a query" if redirect.keep_path else ""
            yield to, f"expected an address such as https://www.example.com{plain}, got {redirect.to!r}"
        elif redirect.keep_path and address.end() < len(redirect.to):
            whole = f"{{to: {redirect.to!r}, keep_path: false}}"
            yield to, f"expected no query, since path and query of the request are appended, or {whole}"
        if redirect.status not in REDIRECT_STATUSES:
            yield "redirect.status", f"expected 301, 302, 303, 307 or 308, got {redirect.status}"
        default = HttpRoute(domain=self.domain)
        for name in _PROXY_ONLY_FIELDS:
            if getattr(self, name) != getattr(default, name):
                yield name, "expected none with redirect: no replica gets the requests"

    def has(self, path: str) -> bool:
        """Return whether this route matches the request path. A more specific route may still take precedence."""
        return path == self.path if self.exact else f"{path}/".startswith(f"{self.path.rstrip('/')}/")


def normalize_domain_to_ascii(text: str) -> str:
    """Normalize a domain to lower-case ASCII without a trailing dot.

    International names are encoded as Punycode, such as ``xn--mller-kva.de``.
    """
    text = text.strip().removesuffix(".")
    if text.isascii():
        return text.lower()
    labels = unicodedata.normalize("NFKC", text.lower()).split(".")
    return ".".join(label if label.isascii() else f"xn--{label.encode('punycode').decode()}" for label in labels)


def validate_domain(text: str) -> str:
    """Return `text` if it is a valid domain or wildcard domain. Otherwise raise ValueError."""
    if not _DOMAIN.fullmatch(text) or len(text) > 253:
        example = "shop.example.com or *.example.com"
        raise ValueError(f"expected a domain such as {example}, without scheme, port and path, got {text!r}")
    return text


def parse_route_shorthand(text: str) -> dict[str, Any]:
    """Parse the shorthand ``[http://]DOMAIN[/PATH][=PORT]`` into the fields of a route.

    PORT is the number or name of a container port. Raises ValueError if the syntax is invalid.
    """
    found = _SHORT_FORM.fullmatch(text)
    if found is None:
        raise ValueError(f"expected [http://]DOMAIN[/PATH][=PORT], got {text!r}")
    scheme, domain, path, port = found.groups()
    return {
        "domain": domain.lower(),
        **({"path": path} if path else {}),
        **({"port": int(port) if port.isdecimal() else port} if port else {}),
        **({"tls": OFF if scheme == "http" else AUTO} if scheme else {}),
    }


def selector_matches_route(text: str, domain: str, path: str) -> bool:
    """Return whether the selector `text` matches the route at `domain` and `path`.

    The selector is ``DOMAIN/PATH``, or just ``DOMAIN`` to match all paths.
    """
    name, slash, rest = text.partition("/")
    return domain == normalize_domain_to_ascii(name) and (not slash or path.strip("/") == rest.strip("/"))


def wildcard_of(domain: str) -> str:
    """Return the wildcard that covers `domain`, such as ``*.example.com`` for ``shop.example.com``."""
    return WILDCARD + domain.partition(".")[2]


def route_problems(routes: Sequence[HttpRoute], ports: Set[int], names: Mapping[str, int]) -> Iterator[tuple[str, str]]:
    """Yield (field, message) for each error in an app's routes.

    `ports` are the app's TCP ports, and `names` maps the names of ports to their numbers.
    """
    keys = set()
    by_domain: dict[str, list[HttpRoute]] = {}
    for route in routes:
        by_domain.setdefault(route.domain, []).append(route)
    for i, route in enumerate(routes):
        found = list(route.problems())
        yield from ((f"routes[{i}].{name}", text) for name, text in found)
        key = route.domain, route.decoded_path, route.exact
        if key in keys:
            yield f"routes[{i}]", f"another route has {route.domain}{route.path}, too"
        keys.add(key)
        if (
            not found
            and route.redirection is not None
            and _is_redirect_loop(route, route.redirection, by_domain[route.domain])
        ):
            address = route.redirection.to
            yield f"routes[{i}].redirect", f"expected another address: {address} is led here again"
        if route.redirect is None and (problem := _port_problem(route.port, ports, names)):
            yield f"routes[{i}].port", problem


def _is_redirect_loop(route: HttpRoute, redirect: Redirect, routes: Sequence[HttpRoute]) -> bool:
    """Return whether `route` redirects clients to itself, considering only the app's `routes` for that domain."""
    target = urlsplit(redirect.to)
    if target.netloc.lower() != route.domain or (target.scheme == "https" and route.tls == OFF):
        return False
    is_whole = not redirect.keep_path or (route.exact and target.path.strip("/"))
    path = target.path or "/" if is_whole else target.path.rstrip("/") + route.path
    having = [each for each in routes if each.has(path)]
    return bool(having) and max(having, key=lambda each: (each.exact, len(each.path))) is route


def _port_problem(port: int | str | None, ports: Set[int], names: Mapping[str, int]) -> str:
    if not ports:
        return "expected a tcp port in `ports`: there is none"
    if len(ports) == 1 if port is None else port in ports or port in names:
        return ""
    known = ", ".join(map(str, (*names, *sorted(ports - set(names.values())))))
    if port is None:
        return f"required, since there are several tcp ports: {known}"
    return f"expected a tcp port of `ports` ({known}), got {port!r}"

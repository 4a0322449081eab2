"""Forward authentication: a server such as Authelia, Authentik or oauth2-proxy authorizes each request."""

import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct

OWN_HOST = "$host"
"""A placeholder for the host in `ForwardAuth.url`, which stands for the request's domain."""
SIGNIN_VARIABLES = ("scheme", "host", "http_host", "request_method", "request_uri", "escaped_request_uri")
VARIABLE = re.compile(r"\$(\w*)")
FRAMING_HEADERS = frozenset((
    "connection", "content-length", "expect", "host", "keep-alive", "proxy-connection", "te", "trailer", "trailers",
    "transfer-encoding", "upgrade",
))  # fmt: skip
"""Hop-by-hop and framing headers, which are never copied from one message to another."""
_KUBERNETES = (".svc", ".svc.cluster.local")
_LABEL = r"[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9])?"
_URL = re.compile(
    rf"(?P<scheme>https?)://(?P<host>\$host|{_LABEL}(\.{_LABEL})*)(:(?P<port>[0-9]{{1,5}}))?"
    r"(?P<target>[/?]([a-z0-9._~!&'()*+,;=:@/?-]|%[0-9a-f]{2})*)?",
    re.IGNORECASE | re.ASCII,
)
_SIGNIN = re.compile(r"((https?|\$scheme)://[^/?#]|/(?!/))[!-\[\]-~]*")
_HEADER = re.compile(r"[A-Za-z0-9_-]{1,128}\*?")
_COOKIE = re.compile(r"\*|[A-Za-z0-9!#$%&'+.^_`|~-]{1,256}")
_Names = Annotated[tuple[str, ...], Meta(max_length=100)]


class AuthServer(Struct, frozen=True, kw_only=True):
    """The parsed `ForwardAuth.url`.

    Attributes:
        host: the host name, in lower case.
        port: None if the URL has no port.
        target: the path and query.
    """

    scheme: str
    host: str
    port: int | None
    target: str

    @property
    def is_service(self) -> bool:
        """Whether `host` names a service, and not a domain.

        This depends only on the URL, not on the cluster state. Otherwise adding a domain or a service with that name
        would change which server the URL refers to.
        """
        if self.host == OWN_HOST:
            return False
        if "." not in self.host or self.host.endswith(_KUBERNETES):
            return True
        return self.port not in (None, self._default_scheme_port) or (
            self.scheme == "http" and self.host.count(".") == 1
        )

    @property
    def external_server_warning(self) -> str:
        """A warning for configuration imported from other proxies, whose auth server may be outside the cluster.

        It is "" if the server is certainly in the cluster.
        """
        if self.host == OWN_HOST or self.host.endswith(_KUBERNETES) or "." not in self.host:
            return ""
        return f"the route answers 503 unless {self.host} is a service or a domain of this cluster"

    @property
    def service_port(self) -> int:
        return self.port or self._default_scheme_port

    @property
    def _default_scheme_port(self) -> int:
        return 443 if self.scheme == "https" else 80


class ForwardAuth(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An auth server in the cluster that checks each request's headers. Only a 2xx response admits the request.

    Attributes:
        url: a service URL, such as ``http://authelia:9091/api/authz/forward-auth``, or a cluster domain; ``$host`` is
            the request's domain. The app must be allowed to connect to it.
        style: ``traefik`` sends ``X-Forwarded-Uri`` and passes refusals to the client. ``nginx`` sends
            ``X-Original-URL`` and returns only 401, 403 or 500.
        method: the auth request's method; ``original`` uses the client's.
        request_headers: the client's headers that the server gets; by default all.
        response_headers: the server's headers that replicas get and clients cannot send, such as ``Remote-User``. A
            trailing ``*`` is a wildcard.
        cookies: the server's cookies that clients get with the replica's response; ``*`` for all.
        signin: where clients are redirected after a 401. It may have ``$scheme``, ``$host``, ``$http_host``,
            ``$request_method``, ``$request_uri`` and ``$escaped_request_uri``.
        keep_location: leave a relative redirect unchanged, instead of resolving it against `url`.
    """

    url: Annotated[str, Meta(max_length=2048)]
    style: Literal["traefik", "nginx"] = "traefik"
    method: Literal["GET", "HEAD", "POST", "original"] = "GET"
    request_headers: _Names = ()
    response_headers: _Names = ()
    cookies: _Names = ()
    signin: Annotated[str, Meta(max_length=2048)] | None = None
    keep_location: bool = False

    @property
    def server(self) -> AuthServer:
        """The parsed `url`. Raises ValueError if it is invalid."""
        found = _URL.fullmatch(self.url)
        if found is None or not 0 < int(found["port"] or 1) < 65536:
            example = "http://authelia:9091/api/authz/forward-auth"
            raise ValueError(f"expected an address such as {example}, with no variable but $host, got {self.url!r}")
        host = found["host"].lower()
        if host == "localhost" or host.rpartition(".")[2].isdecimal():
            raise ValueError(f"expected the name of a service or a domain of the cluster as the host, got {host!r}")
        return AuthServer(
            scheme=found["scheme"].lower(),
            host=host,
            port=int(found["port"]) if found["port"] else None,
            target="/" + (found["target"] or "").removeprefix("/"),
        )

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message)."""
        try:
            _ = self.server
        except ValueError as error:
            yield "url", str(error)
        for field in ("request_headers", "response_headers"):
            for i, name in enumerate(getattr(self, field)):
                if not _HEADER.fullmatch(name):
                    yield f"{field}[{i}]", f"expected the name of a header, such as Remote-User, got {name!r}"
                elif field == "response_headers" and name.lower() in FRAMING_HEADERS:
                    yield f"{field}[{i}]", f"expected another header: {name} belongs to the client's request"
        for i, name in enumerate(self.cookies):
            if not _COOKIE.fullmatch(name):
                yield f"cookies[{i}]", f"expected the name of a cookie, or *, got {name!r}"
        if self.signin is None:
            return
        if not _SIGNIN.fullmatch(self.signin):
            yield "signin", f"expected an address such as https://auth.example.com/, got {self.signin!r}"
        elif unknown := [name for name in VARIABLE.findall(self.signin) if name not in SIGNIN_VARIABLES]:
            yield "signin", f"expected only the variables ${', $'.join(SIGNIN_VARIABLES)}, got ${unknown[0]}"

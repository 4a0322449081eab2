"""Settings for the HTTP headers that the proxy sets on a route: fixed headers and CORS headers."""

import re
from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.forward_auth import FRAMING_HEADERS
from consensus.model.image_and_env_validation import HIDDEN, describe_hidden_value
from consensus.model.sizes_and_durations import Duration, catch_parse_problems, duration_s

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,127}")
_CONTROL = re.compile(r"[\0-\x1f\x7f]")
_WORD = re.compile(r"[!-+\--~]{1,300}")
_MAX_BYTES = 16_000
"""The total size limit for the headers that a route adds to one request or response.

The added headers and the original headers must together fit in a proxy buffer.
"""
_MAX_COUNT = 100
_Values = Annotated[dict[str, str], Meta(max_length=_MAX_COUNT)]
_Words = Annotated[tuple[str, ...], Meta(max_length=_MAX_COUNT)]


class RouteHeaders(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Fixed headers that the proxy sets on a route, by name.

    Each header replaces existing headers with the same name. An empty value only removes them.

    Attributes:
        request: the headers sent to replicas. They are set after authentication.
        response: the headers sent to clients, including on the proxy's own redirects and errors.
        user: the name of a request header that passes the `basic_auth` user name to replicas.
    """

    request: _Values = field(default_factory=dict)
    response: _Values = field(default_factory=dict)
    user: Annotated[str, Meta(max_length=128)] = ""

    def __hash__(self) -> int:
        return hash((frozenset(self.request.items()), frozenset(self.response.items()), self.user))

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        for side, values in (("request", self.request), ("response", self.response)):
            for name, value in values.items():
                if problem := find_header_problem(name, value, is_request=side == "request"):
                    yield side, problem
            if len(values) > _MAX_COUNT:
                yield side, f"expected at most {_MAX_COUNT} headers"
            if len({name.lower() for name in values}) < len(values):
                yield side, "expected each header once: names are not case-sensitive"
            if sum(len(f"{name}{value}".encode(errors="replace")) for name, value in values.items()) > _MAX_BYTES:
                yield side, f"expected at most {_MAX_BYTES} bytes of headers"
        if self.user and (problem := find_header_problem(self.user, "", is_request=True)):
            yield "user", problem


def find_header_problem(name: str, value: str, *, is_request: bool) -> str:
    """Return the reason why a route cannot set this header, or "" if it can."""
    if not _NAME.fullmatch(name):
        return f"expected the name of a header, such as X-Frame-Options, got {name[:100]!r}"
    if name.lower().replace("_", "-") in FRAMING_HEADERS and not (is_request and value and name.lower() == "host"):
        return f"expected another header than {name}, which belongs to the connection"
    if is_request and value == HIDDEN:
        return describe_hidden_value(name)
    if _CONTROL.search(value):
        return f"expected a value without control characters for {name}"
    return ""


class Cors(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """CORS settings: which other sites may call the route from a browser.

    The proxy responds to preflight requests itself.

    Attributes:
        origins: such as ``https://app.example.com``, or ``*`` for all.
        methods: the allowed methods, beyond GET, HEAD and POST.
        headers: the allowed request headers, such as ``Authorization``.
        expose_headers: the response headers that scripts may read.
        credentials: allow requests with cookies. Browsers do not accept this for the origin ``*``.
        max_age: how long browsers may cache the response to a preflight request.
        anonymous_preflight: preflight requests need no login. Browsers send them without credentials.
    """

    origins: _Words = ()
    methods: _Words = ()
    headers: _Words = ()
    expose_headers: _Words = ()
    credentials: bool = False
    max_age: Duration | None = None
    anonymous_preflight: bool = True

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        for name in ("origins", "methods", "headers", "expose_headers"):
            if len(getattr(self, name)) > _MAX_COUNT:
                yield name, f"expected at most {_MAX_COUNT} values"
            for i, word in enumerate(getattr(self, name)):
                if not _WORD.fullmatch(word):
                    yield f"{name}[{i}]", f"expected one value in ASCII, without spaces and commas, got {word[:100]!r}"
        if sum(map(len, (*self.methods, *self.headers, *self.expose_headers))) > _MAX_BYTES:
            yield "headers", f"expected at most {_MAX_BYTES} bytes of methods and headers"
        if self.max_age is not None:
            yield from catch_parse_problems("max_age", duration_s, self.max_age)

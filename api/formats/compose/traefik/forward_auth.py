"""Translates Traefik's `forwardAuth` middleware into a route's forward authentication settings. Pure.

Source: Traefik 3, "ForwardAuth" of the HTTP middlewares.
"""

import re

from api.formats.compose.traefik.labels import Options, is_true, split_comma_list
from api.formats.compose.traefik.rules import NotCarried
from consensus.model.forward_auth import ForwardAuth

_PREFIX = re.compile(r"(?:\(\?i\))?\^([A-Za-z0-9_-]+)(?:\.\*\$?)?")
_SUPPORTED_OPTIONS = frozenset((
    "address", "authrequestheaders", "authresponseheaders", "authresponseheadersregex", "addauthcookiestoresponse",
    "authsigninurl", "preservelocationheader", "preserverequestmethod",
))  # fmt: skip
_IGNORED_OPTIONS = frozenset((
    "trustforwardheader", "headerfield", "maxbodysize", "maxresponsebodysize", "tls.insecureskipverify", "tls.ca",
))  # fmt: skip
"""Options that can safely be ignored.

The auth server always receives the proxy's own X-Forwarded headers, and is located through the cluster state rather
than DNS.
"""


def translate_forward_auth(name: str, middleware: Options) -> ForwardAuth:
    """Translate the options of the middleware `name`. Raises NotCarried if a route cannot express them."""
    options = {option.removeprefix("forwardauth."): value.strip() for option, value in middleware.items()}

    def read_flag(option: str) -> bool:
        return is_true(options.get(option, ""))

    def read_list(option: str) -> tuple[str, ...]:
        return tuple(split_comma_list(options.get(option, "")))

    for option in options:
        if option not in _SUPPORTED_OPTIONS | _IGNORED_OPTIONS and (option != "forwardbody" or read_flag(option)):
            raise NotCarried(f"`forwardauth.{option}` of middleware {name!r} is not supported")
    response_headers = read_list("authresponseheaders")
    if pattern := options.get("authresponseheadersregex"):
        prefix = _PREFIX.fullmatch(pattern)
        if prefix is None:
            raise NotCarried(f"middleware {name!r}: expected an `authResponseHeadersRegex` such as ^X-Auth-")
        response_headers += (f"{prefix[1]}*",)
    auth = ForwardAuth(
        url=options.get("address", ""),
        method="original" if read_flag("preserverequestmethod") else "GET",
        request_headers=read_list("authrequestheaders"),
        response_headers=response_headers,
        cookies=read_list("addauthcookiestoresponse"),
        signin=options.get("authsigninurl") or None,
        keep_location=read_flag("preservelocationheader"),
    )
    for field, problem in auth.problems():
        raise NotCarried(f"middleware {name!r}: {field}: {problem}")
    return auth

"""Translates Traefik's `headers` middleware into a route's response headers and CORS settings. Pure.

Source: Traefik 3, "Headers" of the HTTP middlewares.
"""

from collections.abc import Iterator

from api.formats.compose.traefik.labels import Options, is_true, split_comma_list
from consensus.model.route_headers import Cors
from consensus.model.sizes_and_durations import is_unsigned_integer

REQUEST_HEADER = "headers.customrequestheaders."
_RESPONSE_HEADER = "headers.customresponseheaders."
_BOOLEAN_HEADER_OPTIONS = {
    "headers.framedeny": ("X-Frame-Options", "DENY"),
    "headers.contenttypenosniff": ("X-Content-Type-Options", "nosniff"),
    "headers.browserxssfilter": ("X-Xss-Protection", "1; mode=block"),
}
_STRING_HEADER_OPTIONS = {
    "headers.customframeoptionsvalue": "X-Frame-Options",
    "headers.custombrowserxssvalue": "X-Xss-Protection",
    "headers.contentsecuritypolicy": "Content-Security-Policy",
    "headers.contentsecuritypolicyreportonly": "Content-Security-Policy-Report-Only",
    "headers.referrerpolicy": "Referrer-Policy",
    "headers.permissionspolicy": "Permissions-Policy",
}
_HSTS_PARTS = {"headers.stsincludesubdomains": "; includeSubDomains", "headers.stspreload": "; preload"}
_CORS_LISTS = {
    "headers.accesscontrolalloworiginlist": "origins",
    "headers.accesscontrolallowmethods": "methods",
    "headers.accesscontrolallowheaders": "headers",
    "headers.accesscontrolexposeheaders": "expose_headers",
}
_CREDENTIALS, _MAX_AGE = "headers.accesscontrolallowcredentials", "headers.accesscontrolmaxage"
CORS_OPTIONS = frozenset((*_CORS_LISTS, _CREDENTIALS, _MAX_AGE, "headers.addvaryheader"))


def is_response_header_option(option: str) -> bool:
    """Return whether `list_response_headers` reads this option."""
    return (
        option in _BOOLEAN_HEADER_OPTIONS
        or option in _STRING_HEADER_OPTIONS
        or option in _HSTS_PARTS
        or option.startswith(_RESPONSE_HEADER)
    )


def list_response_headers(options: Options) -> Iterator[tuple[str, str, str]]:
    """Yield (option, header name, value) for each response header. For duplicate names, the first one wins."""
    for option, value in options.items():
        if option.startswith(_RESPONSE_HEADER):
            yield option, option.removeprefix(_RESPONSE_HEADER).title(), value
    yield from (
        (option, name, options[option]) for option, name in _STRING_HEADER_OPTIONS.items() if options.get(option)
    )
    yield from (
        (option, *header) for option, header in _BOOLEAN_HEADER_OPTIONS.items() if is_true(options.get(option, ""))
    )
    parts = [option for option in _HSTS_PARTS if is_true(options.get(option, ""))]
    if parts and is_unsigned_integer(seconds := options.get("headers.stsseconds", "")) and int(seconds):
        value = f"max-age={int(seconds)}" + "".join(_HSTS_PARTS[option] for option in parts)
        yield parts[0], "Strict-Transport-Security", value


def translate_cors(options: Options, *, is_behind_login: bool) -> Cors:
    """Translate a middleware's `CORS_OPTIONS` into CORS settings. Raises ValueError if they are invalid."""
    origins, methods, headers, expose_headers = (
        tuple(split_comma_list(options.get(option, ""))) for option in _CORS_LISTS
    )
    cors = Cors(
        origins=origins,
        methods=methods,
        headers=headers,
        expose_headers=expose_headers,
        credentials=is_true(options.get(_CREDENTIALS, "")),
        max_age=f"{options[_MAX_AGE]}s" if _MAX_AGE in options else None,
        anonymous_preflight=not is_behind_login,
    )
    for field, problem in cors.problems():
        raise ValueError(f"{field}: {problem}")
    return cors

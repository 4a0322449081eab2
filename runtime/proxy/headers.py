"""Generates the HAProxy rules for a route's custom headers and for CORS.

Does no I/O. All functions raise Unencodable for values that cannot be written safely.
"""

from collections.abc import Iterator

from consensus.model.route_headers import Cors, RouteHeaders
from consensus.model.sizes_and_durations import duration_s
from runtime.proxy.encoding import quote_format_literal, quote_word, validate_unquoted_name

_IS_PREFLIGHT = "{ method OPTIONS } { req.fhdr(origin) -m found } { req.fhdr(access-control-request-method) -m found }"


def render_request_header_rules(headers: RouteHeaders) -> Iterator[str]:
    """Yield the rules that set or remove request headers after authentication has succeeded."""
    if headers.user:
        yield "http-request set-var(txn.basic_user) http_auth_user"
    values = {name: value and quote_format_literal(value) for name, value in headers.request.items()}
    for name, value in (values | ({headers.user: "%[var(txn.basic_user)]"} if headers.user else {})).items():
        # CGI and WSGI read underscores in names as hyphens, so clients must not send those spellings either.
        spellings = validate_unquoted_name(name).replace("_", "-").replace("-", "[-_]")
        if spellings != name or not value:
            yield f"http-request del-header {quote_word(f'(?i)^{spellings}$')} -m reg"
        if value:
            yield f"http-request set-header {name} {value}"


def render_response_header_rules(headers: RouteHeaders) -> Iterator[str]:
    for name, value in headers.response.items():
        if not value:
            yield f"http-after-response del-header {validate_unquoted_name(name)}"
        elif name.lower() == "strict-transport-security":
            # RFC 6797, §7.2 forbids it over plain HTTP.
            yield _render_set_response_header(name, value) + " if { ssl_fc } || { var(txn.secure) -m bool }"
        else:
            yield _render_set_response_header(name, value)


def render_cors_rules(cors: Cors) -> Iterator[str]:
    """Yield the rules that add CORS headers to all responses."""
    if "*" in cors.origins:
        yield _render_set_response_header("Access-Control-Allow-Origin", "*")
    elif cors.origins:
        yield from (f"acl cors_origin req.fhdr(origin) -m str -- {quote_word(origin)}" for origin in cors.origins)
        yield "http-request set-var(txn.origin) req.fhdr(origin) if cors_origin { req.fhdr_cnt(origin) eq 1 }"
        is_allowed = "{ var(txn.origin) -m found }"
        yield f"http-after-response set-header Access-Control-Allow-Origin %[var(txn.origin)] if {is_allowed}"
    yield "http-after-response add-header Vary Origin unless { res.hdr(vary) -i -m str origin }"
    if cors.credentials:
        yield _render_set_response_header("Access-Control-Allow-Credentials", "true")
    if cors.expose_headers:
        yield _render_set_response_header("Access-Control-Expose-Headers", ",".join(cors.expose_headers))


def render_preflight_rule(cors: Cors) -> str:
    """Return the rule that responds to preflight requests. `render_cors_rules` must precede it."""
    values = {
        "Access-Control-Allow-Methods": ",".join(cors.methods),
        "Access-Control-Allow-Headers": ",".join(cors.headers),
        "Access-Control-Max-Age": "" if cors.max_age is None else str(round(duration_s(cors.max_age))),
    }
    headers = "".join(f" hdr {name} {quote_format_literal(value)}" for name, value in values.items() if value)
    # HAProxy ignores the headers of a response without a body.
    return f"http-request return status 200 content-type text/plain string OK{headers} if {_IS_PREFLIGHT}"


def _render_set_response_header(name: str, value: str) -> str:
    return f"http-after-response set-header {validate_unquoted_name(name)} {quote_format_literal(value)}"

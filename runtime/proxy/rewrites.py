"""Generates the HAProxy rules for regex path rewrites and URL redirects.

A pattern may be used to hide paths or to confine clients to a directory. It is therefore matched against a normalised
path, as in Traefik, and a request is rejected if it attempts path traversal or if the pattern cannot be evaluated.

Does no I/O. All functions raise Unencodable for values that cannot be written safely.
"""

import re
from collections.abc import Iterator, Sequence
from urllib.parse import quote, unquote

from consensus.model.route_patterns import GROUP_REFERENCE, PATTERN_TOKEN, PathRewrite, PatternRedirect
from runtime.proxy.encoding import quote_word
from runtime.proxy.forward_auth import PATH_TRAVERSAL

_MAX_SUBJECT_BYTES = 8192
"""Maximum bytes of text to match against a pattern. HAProxy silently truncates a replacement that exceeds its
buffer.
"""
_MAX_STEPS = 2_000_000
"""Maximum PCRE backtracking steps for one pattern. This many take a few milliseconds."""
_DECODE_UNRESERVED = 'regsub("%(?!2[de]|3[0-9]|[46][1-9a-f]|[57][0-9a]|5f|7e)",%25,gi),url_dec'
_ESCAPE = re.compile("%[0-9A-Fa-f]{2}")
_NOT_AFTER_MATCH = r"(?:(?!\A)|^)"
"""Excludes an empty match right after another match, as Go does. `(.*)` would otherwise be replaced twice."""
_DENY_TRAVERSAL = (
    f"http-request deny deny_status 400 if {{ path -m reg {quote_word(PATH_TRAVERSAL)} }} || !{{ path -m beg / }}"
)


def render_normalisation_rules(route_path: str) -> Iterator[str]:
    """Yield the rules that decode unreserved characters and merge slashes. They must precede the other rules."""
    yield f"http-request return status 414 if {{ path -m len gt {_MAX_SUBJECT_BYTES} }}"
    yield _DENY_TRAVERSAL
    yield _set_var_rule("subject", f"path,{_DECODE_UNRESERVED},regsub(/+,/,g)")
    yield "http-request set-path %[var(txn.subject)]"
    if prefix := route_path.rstrip("/"):
        # The route `/a` also gets `/a%2Fx`, which a pattern for `/a/` would miss, and a server may read as `/a/x`.
        yield f"http-request deny deny_status 400 unless {{ path -m reg {quote_word(_make_prefix_pattern(prefix))} }}"


def normalise_path(path: str) -> str:
    """Return `path` normalised in the same way as by the rules of `render_normalisation_rules`."""

    def decode(escape: re.Match[str]) -> str:
        character = unquote(escape[0])
        return character if quote(character, safe="") == character else escape[0]

    return re.sub("/+", "/", _ESCAPE.sub(decode, path))


def _make_prefix_pattern(prefix: str) -> str:
    """Return a pattern for the normalised paths that begin with the segments of `prefix`."""
    return "^" + _ESCAPE.sub(r"(?i:\g<0>)", re.escape(normalise_path(prefix))) + "(/|$)"


def render_redirect_rules(redirects: Sequence[PatternRedirect]) -> Iterator[str]:
    """Yield the rules for `redirects`, of which the first that changes the URL applies."""
    url = "://%[var(txn.host)]%[pathq]"
    yield f"http-request set-var-fmt(txn.subject) http{url}"
    yield f"http-request set-var-fmt(txn.subject) https{url} if {{ ssl_fc }} || {{ var(txn.secure) -m bool }}"
    for redirect in redirects:
        yield from _render_replace_rules(redirect.pattern, redirect.to)
        is_same = "{ var(txn.replaced),strcmp(txn.subject) eq 0 }"
        yield f"http-request redirect code {redirect.status} location %[var(txn.replaced)] unless {is_same}"


def render_rewrite_rules(rewrites: Sequence[PathRewrite]) -> Iterator[str]:
    """Yield the rules that apply all `rewrites` in order."""
    yield _set_var_rule("original_path", "path")
    for rewrite in rewrites:
        yield _set_var_rule("subject", "path")
        yield from _render_replace_rules(rewrite.pattern, rewrite.to)
        yield "http-request set-path /%[var(txn.replaced),ltrim(/)]"
    yield f"http-request return status 414 if {{ path -m len gt {2 * _MAX_SUBJECT_BYTES} }}"
    yield _DENY_TRAVERSAL
    yield "http-request del-header X-Replaced-Path"
    is_same = "{ path,strcmp(txn.original_path) eq 0 }"
    yield f"http-request set-header X-Replaced-Path %[var(txn.original_path)] unless {is_same}"


def _render_replace_rules(pattern: str, to: str) -> Iterator[str]:
    """Yield the rules that set `txn.replaced` to `txn.subject` with all matches replaced."""
    is_bounded = (
        f"{{ var(txn.subject) -m len le {_MAX_SUBJECT_BYTES} }} {{ var(txn.subject) -m reg"
        f" {quote_word(_make_backtrack_limit_regex(pattern))} }}"
    )
    yield f"http-request return status 414 unless {is_bounded}"
    replacement = GROUP_REFERENCE.sub(lambda group: f"\\{group[1] or group[2]}", to)
    yield _set_var_rule("replaced", f"var(txn.subject),regsub('(?:{pattern}){_NOT_AFTER_MATCH}','{replacement}',g)")


def _make_backtrack_limit_regex(pattern: str) -> str:
    """Return a regex that matches a text only if `pattern` can be fully evaluated on it within `_MAX_STEPS`.

    HAProxy treats an aborted search as no match, and one route's pattern must not stall the proxy for all other routes.
    """

    def enclose(token: re.Match[str]) -> str:
        # PCRE does not count the steps of a repetition that is followed by a literal character.
        return f"(?:{token[0]})" if token["repeat"] else token[0]

    return f"(*LIMIT_MATCH={_MAX_STEPS})(*NO_AUTO_POSSESS)^(?:.*?(?:{PATTERN_TOKEN.sub(enclose, pattern)})(?!)|)"


def _set_var_rule(variable: str, expression: str) -> str:
    return f"http-request set-var(txn.{variable}) {quote_word(expression)}"

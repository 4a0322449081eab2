"""The rules that rewrite paths and redirect URLs by regular expressions. Pure. All functions raise Unencodable.

A pattern may hide paths or confine clients to a folder. So it gets the path in one spelling, as in Traefik, and a
request is refused if its path climbs or if the pattern cannot be evaluated.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from urllib.parse import quote, unquote

from consensus.model.route_patterns import GROUP_REFERENCE, PATTERN_TOKEN, PathRewrite, PatternRedirect
from runtime.proxy.encoding import quoted
from runtime.proxy.forward_auth import CLIMBS

_LONGEST = 8192
"""Of a text for a pattern, in bytes. HAProxy would silently cut a replacement that exceeds its buffer."""
_MAX_STEPS = 2_000_000
"""Of PCRE's backtracking for one pattern. They take a few milliseconds."""
_DECODE_UNRESERVED = 'regsub("%(?!2[de]|3[0-9]|[46][1-9a-f]|[57][0-9a]|5f|7e)",%25,gi),url_dec'
_ESCAPE = re.compile("%[0-9A-Fa-f]{2}")
_NOT_AFTER_MATCH = r"(?:(?!\A)|^)"
"""Excludes an empty match right after another match, as Go does. `(.*)` would otherwise be replaced twice."""
_REFUSE_CLIMBING = f"http-request deny deny_status 400 if {{ path -m reg {quoted(CLIMBS)} }} || !{{ path -m beg / }}"


def write_normalisation(route_path: str) -> Iterator[str]:
    """Yield the rules that must precede the others: they decode unreserved characters and merge slashes."""
    yield f"http-request return status 414 if {{ path -m len gt {_LONGEST} }}"
    yield _REFUSE_CLIMBING
    yield _set("subject", f"path,{_DECODE_UNRESERVED},regsub(/+,/,g)")
    yield "http-request set-path %[var(txn.subject)]"
    if prefix := route_path.rstrip("/"):
        # The route `/a` also gets `/a%2Fx`, which a pattern for `/a/` would miss, and a server may read as `/a/x`.
        yield f"http-request deny deny_status 400 unless {{ path -m reg {quoted(_match_prefix(prefix))} }}"


def normalise(path: str) -> str:
    """Return `path` as the rules of `write_normalisation` leave it."""

    def decode(escape: re.Match[str]) -> str:
        character = unquote(escape[0])
        return character if quote(character, safe="") == character else escape[0]

    return re.sub("/+", "/", _ESCAPE.sub(decode, path))


def _match_prefix(prefix: str) -> str:
    """Return a pattern for the normalised paths that begin with the segments of `prefix`."""
    return "^" + _ESCAPE.sub(r"(?i:\g<0>)", re.escape(normalise(prefix))) + "(/|$)"


def write_redirects(redirects: Sequence[PatternRedirect]) -> Iterator[str]:
    """Yield the rules for `redirects`, of which the first that changes the URL applies."""
    url = "://%[var(txn.host)]%[pathq]"
    yield f"http-request set-var-fmt(txn.subject) http{url}"
    yield f"http-request set-var-fmt(txn.subject) https{url} if {{ ssl_fc }} || {{ var(txn.secure) -m bool }}"
    for redirect in redirects:
        yield from _substitute(redirect.pattern, redirect.to)
        is_same = "{ var(txn.replaced),strcmp(txn.subject) eq 0 }"
        yield f"http-request redirect code {redirect.status} location %[var(txn.replaced)] unless {is_same}"


def write_rewrites(rewrites: Sequence[PathRewrite]) -> Iterator[str]:
    """Yield the rules that apply all `rewrites` in turn."""
    yield _set("original_path", "path")
    for rewrite in rewrites:
        yield _set("subject", "path")
        yield from _substitute(rewrite.pattern, rewrite.to)
        yield "http-request set-path /%[var(txn.replaced),ltrim(/)]"
    yield f"http-request return status 414 if {{ path -m len gt {2 * _LONGEST} }}"
    yield _REFUSE_CLIMBING
    yield "http-request del-header X-Replaced-Path"
    is_same = "{ path,strcmp(txn.original_path) eq 0 }"
    yield f"http-request set-header X-Replaced-Path %[var(txn.original_path)] unless {is_same}"


def _substitute(pattern: str, to: str) -> Iterator[str]:
    """Set `txn.replaced` to `txn.subject` with all matches replaced."""
    is_bounded = f"{{ var(txn.subject) -m len le {_LONGEST} }} {{ var(txn.subject) -m reg {quoted(_bound(pattern))} }}"
    yield f"http-request return status 414 unless {is_bounded}"
    replacement = GROUP_REFERENCE.sub(lambda group: f"\\{group[1] or group[2]}", to)
    yield _set("replaced", f"var(txn.subject),regsub('(?:{pattern}){_NOT_AFTER_MATCH}','{replacement}',g)")


def _bound(pattern: str) -> str:
    """Return a pattern that matches a text if all ways in which `pattern` may match it can be tried in `_MAX_STEPS`.

    HAProxy takes an aborted search for no match, and one route's pattern must not stall the proxy of all others.
    """

    def enclose(token: re.Match[str]) -> str:
        # PCRE does not count the steps of a repeat that a plain character follows.
        return f"(?:{token[0]})" if token["repeat"] else token[0]

    return f"(*LIMIT_MATCH={_MAX_STEPS})(*NO_AUTO_POSSESS)^(?:.*?(?:{PATTERN_TOKEN.sub(enclose, pattern)})(?!)|)"


def _set(variable: str, expression: str) -> str:
    return f"http-request set-var(txn.{variable}) {quoted(expression)}"

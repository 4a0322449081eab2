"""Generates HAProxy's path routing rules, so that no alternative spelling of a path bypasses access control.

A guarded path is one whose route has access control. Servers interpret paths differently, so for a domain with a
guarded path, the rules compare three interpretations:

- usual: decoded once, with repeated slashes merged. This one selects the route.
- folded: as the most lenient servers read it. The path is decoded repeatedly and lowercased, backslashes become
  slashes, and `;` parameters, control characters and trailing dots of segments are removed. If this matches a guarded
  path, the guarded route gets the request.
- strict: as read by servers for which `%2F` and `//` do not separate segments. If this matches a guarded route, the
  usual interpretation must select the same route.

Paths whose meaning depends on the order of these steps are rejected. This module does no I/O.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.parse import unquote_to_bytes

from consensus.model.http_route import HttpRoute, wildcard_of
from runtime.proxy.encoding import make_path_map_key, quote_word, validate_unquoted_name
from runtime.proxy.route_targets import RouteTarget

_OPEN = "open"
_REFUSE_PREFIX = "!"
"""Prefix for the map values of guarded routes whose alternative spellings are rejected instead of routed."""
_NOT_FOUND = "!{ var(txn.target) -m found }"
_WATCHED = "{ var(txn.watched) -m found }"
_REFUSAL = "http-request deny deny_status 400 if"
_MAX_KEY_PATH_BYTES = 2100
"""Maximum number of path bytes in a map key."""
_MAX_REQUEST_PATH_BYTES = 16384
"""Maximum request path length in bytes. `_DECODE` may triple it, and HAProxy silently truncates at the buffer size."""
_DECODINGS = 3
_DECODE = 'regsub("%(?![0-9a-f]{2})",%25,gi),url_dec'
"""URL-decodes a path, leaving any `%` that starts no valid escape unchanged. `url_dec` alone would fail on it."""
_AMBIGUOUS = r"(?i)%00|%u[0-9a-f]{4}|%c[01]%[89ab]|^/[/\\]|/[^/;]*+;[^/]*?(%2f|%5c|\\)"
"""Matches ambiguous paths: NUL, alternative encodings of ASCII, a prefix that URL parsers read as a host, or a slash in
a parameter.
"""
_DOT_SEGMENTS = r"/[.][.]? *([/?#]|$)"
_FOLDS = ((r"\x5c", "/"), (r";[^/]*", ""), (r"[\x01-\x1f\x7f]", ""))
_LAST_FOLDS = ((r"[?#].*", ""), (r"(?<![. ])[. ]++(?=/|$)", ""), (r"/+", "/"), (r"(?<=.)/$", ""), (r"\x20", "+"))


def make_route_map_key(route: HttpRoute) -> str:
    """Return the route's map key, which is a prefix of the lookup keys of its requests."""
    return make_path_map_key(route.domain, _normalize_path(route.path), exact=route.exact)


def _normalize_path(path: str) -> bytes:
    return re.sub(b"/+", b"/", unquote_to_bytes(path))


def _make_lenient_path_key(domain: str, path: str, *, exact: bool) -> str:
    folded = path.encode()
    for _ in range(_DECODINGS):
        folded = unquote_to_bytes(folded)
    for pattern, replacement in (*_FOLDS, *_LAST_FOLDS):
        folded = re.sub(pattern.encode(), replacement.encode(), folded)
    return make_path_map_key(domain, folded.lower(), exact=exact)


def build_protected_path_maps(targets: Sequence[RouteTarget]) -> dict[str, str]:
    """Return the map files that `render_path_routing_rules` uses, by file name; empty if no path is guarded.

    `targets` are the targets in the path map. Guarded routes are identified by their `make_route_map_key`.
    """
    guards: dict[str, dict[str, RouteTarget]] = {}
    for target in targets:
        if (route := target.route).is_guarded:
            key = _make_lenient_path_key(route.domain, route.path, exact=route.exact)
            guards.setdefault(route.domain, {}).setdefault(key, target)
    if not guards:
        return {}
    folded, covers, strict = dict[str, str](), dict[str, str](), dict[str, str]()
    for target in targets:
        route, own = target.route, guards.get(target.route.domain, {})
        key, folded_key = make_route_map_key(route), _make_lenient_path_key(route.domain, route.path, exact=route.exact)
        around = [own[each] for each in _list_prefix_keys(folded_key) if each in own] if own else []
        values = [_REFUSE_PREFIX * (i > 0) + make_route_map_key(each.route) for i, each in enumerate(around)]
        covers[key] = values[-1] if values else _OPEN
        if folded_key in own:
            folded[folded_key] = values[-1]
        if own:
            kept = unquote_to_bytes(re.sub("(?i)%2f", "%252F", route.path))
            strict[make_path_map_key(route.domain, kept, exact=route.exact)] = key if route.is_guarded else _OPEN
    for target in targets:
        for key in _list_strip_path_bypass_keys(target, list(guards.get(target.route.domain, {}).values())):
            folded.setdefault(key, _REFUSE_PREFIX)
    for key in wildcard_exclusion_keys(targets):
        covers.setdefault(key, _OPEN)
    maps = {
        "guarded.hosts": {validate_unquoted_name(domain).removeprefix("*"): "1" for domain in guards},
        "folded.paths": folded,
        "covers.paths": covers,
        "routes.paths": {key: key for key in covers},
        "strict.paths": strict,
    }
    return {name: "".join(f"{key} {value}\n" for key, value in each.items()) for name, each in maps.items()}


def _list_prefix_keys(key: str) -> list[str]:
    """Return all keys that match the requests of `key`, from the shortest prefix to `key` itself."""
    start = key.index("/") + 1
    ends = [i + 2 for i in range(start, len(key), 2) if key[i : i + 2] == "2F"]
    return [key[:end] for end in ends] + ([key] if key.endswith(".") else [])


def _list_strip_path_bypass_keys(target: RouteTarget, guards: Sequence[RouteTarget]) -> Iterator[str]:
    """Yield keys for paths that `strip_path` rewrites to a guarded path on the same replicas.

    For example, stripping ``/api`` turns ``/api/admin`` into the guarded path ``/admin``.
    """
    route = target.route
    if not route.stripped_prefix or route.exact:
        return
    for guard in guards:
        other = guard.route
        ports = {replica.backend.container_port for replica in guard.replicas}
        same_port = other.port == route.port or any(each.backend.container_port in ports for each in target.replicas)
        same_guard = all(getattr(other, name) == getattr(route, name) for name in ("basic_auth", "allow_from", "login"))
        if guard.app != target.app or not same_port or same_guard or other.stripped_prefix or other.path == "/":
            continue
        if route.has(path := route.stripped_prefix + other.path):
            yield _make_lenient_path_key(route.domain, path, exact=other.exact)


def wildcard_exclusion_keys(targets: Sequence[RouteTarget]) -> list[str]:
    """Return the keys of domains whose unmatched paths must not fall through to another tenant's wildcard."""
    tenants = {target.route.domain: target.tenant for target in targets}
    names = (name for name, tenant in tenants.items() if tenants.get(wildcard_of(name), tenant) != tenant)
    return [make_path_map_key(name, b"/", exact=False) for name in names]


def render_path_routing_rules(maps: Sequence[tuple[str, str]], folder: Path, *, has_guards: bool) -> Iterator[str]:
    """Yield the routing rules for wildcards and for domains with several paths.

    `maps` holds pairs of a map file and the condition under which it applies.
    """
    yield f"{_REFUSAL} {_NOT_FOUND} {{ var(txn.host) -m sub / }}"
    yield f"http-request return status 414 if {_NOT_FOUND} {{ path -m len gt {_MAX_REQUEST_PATH_BYTES} }}"
    yield _set_var_rule("path", f"path,{_DECODE},regsub(/+,/,g)", _NOT_FOUND)
    yield f"{_REFUSAL} {_NOT_FOUND} {{ var(txn.path) -m reg '/[.][.]?(/|$)' }}"
    yield from _render_lookup_key_rules("key", "var(txn.path)", _NOT_FOUND)
    if has_guards:
        yield from _render_protected_path_rules(folder)
    for variable in ("key", "key_any"):
        for file, condition in maps:
            yield _set_var_rule("target", f"var(txn.{variable}),map_beg({file})", condition, _NOT_FOUND)


def _render_protected_path_rules(folder: Path) -> Iterator[str]:
    def look_up(variable: str, key: str, file: str, *conditions: str) -> Iterator[str]:
        """Look up `key` in a map, using the wildcard's entry only if no route of the exact domain matches."""
        yield _set_var_rule(variable, f"var(txn.{key}),map_beg({folder}/{file})", *conditions)
        missing = f"!{{ var(txn.{variable}) -m found }}"
        yield _set_var_rule(
            variable, f"var(txn.{key}_any),map_beg({folder}/{file})", *conditions, missing, no_own_route
        )

    no_own_route, hosts = "!{ var(txn.own) -m found }", f"map_str({folder}/guarded.hosts)"
    yield _set_var_rule("own", f"var(txn.key),map_beg({folder}/routes.paths)", _NOT_FOUND)
    yield _set_var_rule("watched", f"var(txn.host),{hosts}", _NOT_FOUND)
    yield _set_var_rule("watched", f"var(txn.host),regsub(^[^.]*,),{hosts}", _NOT_FOUND, no_own_route)
    # Some servers read `admin/x` as `/admin/x`, and some read `//x/admin` as `/admin` on host `x`.
    usual = quote_word(r"(?i)^(/|[*]$|https?://[^/?#\\]+(/|$))")
    yield f"{_REFUSAL} {_WATCHED} !{{ url -m reg {usual} }}"
    yield f"{_REFUSAL} {_WATCHED} {{ path -m sub '\\' }}"
    yield f"http-request set-path /%[path,ltrim(/)] if {_WATCHED} {{ path -m beg // }}"
    yield _set_var_rule("folded", "path", _WATCHED)
    ambiguous = f"{_REFUSAL} {_WATCHED} {{ var(txn.folded) -m reg {quote_word(_AMBIGUOUS)} }}"
    for _ in range(_DECODINGS):
        yield ambiguous
        yield _set_var_rule("folded", f"var(txn.folded),{_DECODE}", _WATCHED, "{ var(txn.folded) -m sub % }")
    yield _set_var_rule("folded", f"var(txn.folded),{_render_regsub_chain(_FOLDS[-1:])}", _WATCHED)
    yield ambiguous
    yield _set_var_rule("folded", f"var(txn.folded),{_render_regsub_chain(_FOLDS[:-1])}", _WATCHED)
    yield f"{_REFUSAL} {_WATCHED} {{ var(txn.folded) -m reg {quote_word(f'(?i)%[0-9a-f]{{2}}|{_DOT_SEGMENTS}')} }}"
    yield from _render_lookup_key_rules(
        "folded", f"var(txn.folded),{_render_regsub_chain(_LAST_FOLDS)},lower", _WATCHED
    )
    yield from _render_lookup_key_rules("strict", f"path,regsub(%2f,%252F,gi),{_DECODE}", _WATCHED)
    yield from look_up("guard", "folded", "folded.paths", _WATCHED)
    yield from look_up("cover", "key", "covers.paths", _WATCHED)
    yield from look_up("route", "key", "routes.paths", _WATCHED)
    yield from look_up("strictly", "strict", "strict.paths", _WATCHED)
    leaves = f"!{{ var(txn.strictly) -m str {_OPEN} }} !{{ var(txn.strictly),strcmp(txn.route) eq 0 }}"
    yield f"{_REFUSAL} {{ var(txn.strictly) -m found }} {leaves}"
    avoids = "{ var(txn.guard) -m found } !{ var(txn.guard),strcmp(txn.cover) eq 0 }"
    # If two guarded routes could match, passing only one of them is not enough.
    yield f"{_REFUSAL} {avoids} {{ var(txn.guard) -m beg {quote_word(_REFUSE_PREFIX)} }}"
    yield f"{_REFUSAL} {avoids} {{ var(txn.cover) -m sub / }}"
    yield _set_var_rule("key", "var(txn.guard)", avoids)


def _render_regsub_chain(folds: Sequence[tuple[str, str]]) -> str:
    return ",".join(f'regsub("{pattern}","{replacement}",g)' for pattern, replacement in folds)


def _render_lookup_key_rules(variable: str, path: str, condition: str) -> Iterator[str]:
    """Yield the rules that set `variable` to the request's lookup key for the path map.

    They also set the same variable with the suffix ``_any`` to the lookup key for the wildcard domain.
    """
    yield _set_var_rule("hex", f"{path},bytes(0,{_MAX_KEY_PATH_BYTES}),hex", condition)
    yield _set_var_rule(variable, "var(txn.host),concat(/,txn.hex,2F.)", condition)
    yield _set_var_rule(f"{variable}_any", f"var(txn.{variable}),regsub(^[^./]*,)", condition)


def _set_var_rule(variable: str, expression: str, *conditions: str) -> str:
    return f"http-request set-var(txn.{variable}) {quote_word(expression)} if {' '.join(filter(None, conditions))}"

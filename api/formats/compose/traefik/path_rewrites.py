"""Translates Traefik middlewares that change paths and URLs into regex rewrites and redirects. Pure.

All functions raise ValueError if routes cannot express the middleware. Sources: Traefik 3, "HTTP Middlewares", and Go's
`regexp`.
"""

import re
from collections.abc import Iterable
from urllib.parse import quote

from api.formats.compose.traefik.labels import Options, is_true, unescape_dollars
from consensus.encoding.expansion_limits import spend
from consensus.model.route_patterns import PathRewrite, PatternRedirect, validate_and_count_regex_groups

_GROUP = re.compile(r"\\.|\[(?:[^]\[\\]|\\.)*\]|(?P<opening>\((?:\?P?<(?P<name>\w+)>|(?!\?)))")
_REFERENCE = re.compile(r"\$(?:\{(\w+)\}|(\w+))|[^$]+|\$", re.ASCII)
_SAFE_PATH_CHARACTERS = "!&()*+,;=:@/%"
_LITERAL = re.compile(r"\^?((?:/(?:[\w~-]|\\\.)+)+/?)", re.ASCII)
_MAX_PATTERN_LENGTH = 1024


def translate_rewrite(kind: str, options: Options) -> PathRewrite:
    """Translate a middleware whose `kind` is addprefix, replacepath or replacepathregex into a path rewrite."""
    if kind == "replacepathregex":
        regex, replacement = (options.get(f"{kind}.{name}", "").strip() for name in ("regex", "replacement"))
        pattern, to = _convert_named_groups(regex, replacement, _SAFE_PATH_CHARACTERS)
        return _validate_rewrite_or_redirect(PathRewrite(pattern=pattern, to=to))
    path = options.get("addprefix.prefix" if kind == "addprefix" else "replacepath.path", "")
    if not path:
        raise ValueError("expected a path")
    if kind == "addprefix":
        return _validate_rewrite_or_redirect(
            PathRewrite(pattern="^/", to=quote(f"{path}/", _SAFE_PATH_CHARACTERS.replace("%", ""), errors="replace"))
        )
    return _validate_rewrite_or_redirect(
        PathRewrite(pattern="^/.*", to=quote(path, _SAFE_PATH_CHARACTERS, errors="replace"))
    )


def translate_prefix_stripping(patterns: Iterable[str]) -> PathRewrite:
    """Return a rewrite that strips the first of `patterns` that matches the start of a path."""
    pattern, to = _convert_named_groups(f"^(?:{'|'.join(patterns)})", "", _SAFE_PATH_CHARACTERS)
    return _validate_rewrite_or_redirect(PathRewrite(pattern=pattern, to=to))


def parse_literal_path(pattern: str) -> str | None:
    """Return the literal path that a prefix regex matches, or None if it can match more than one path."""
    found = _LITERAL.fullmatch(pattern)
    return found[1].replace("\\", "") if found else None


def translate_pattern_redirect(options: Options, *, adds_tls: bool) -> PatternRedirect:
    """Translate a RedirectRegex middleware into a pattern redirect.

    `adds_tls` says whether the route uses HTTPS although the router used plain HTTP.
    """
    regex, replacement = (options.get(f"redirectregex.{name}", "") for name in ("regex", "replacement"))
    pattern, to = _convert_named_groups(
        regex.replace("http:", "https?:") if adds_tls else regex, replacement, f"{_SAFE_PATH_CHARACTERS}?#"
    )
    status = 308 if is_true(options.get("redirectregex.permanent", "")) else 307
    return _validate_rewrite_or_redirect(PatternRedirect(pattern=pattern, to=to, status=status))


def _convert_named_groups(regex: str, replacement: str, safe: str) -> tuple[str, str]:
    """Return the pattern and the replacement, with named groups converted to numbered groups."""
    if len(regex) > _MAX_PATTERN_LENGTH or len(replacement) > _MAX_PATTERN_LENGTH:
        raise ValueError(f"expected a pattern and a replacement of at most {_MAX_PATTERN_LENGTH} characters")
    spend(values=10 * len(regex))
    regex = unescape_dollars(regex)
    names = [group["name"] for group in _GROUP.finditer(regex) if group["opening"]]
    pattern = _GROUP.sub(lambda group: "(" if group["opening"] else group[0], regex)
    numbers = {str(number): number for number in range(validate_and_count_regex_groups(pattern) + 1)}
    numbers |= {name: number for number, name in enumerate(names, 1) if name}

    def convert(part: re.Match[str]) -> str:
        if not (name := part[1] or part[2]):
            return quote(part[0], safe, errors="replace")
        # As in Go, `$1x` names the group `1x`, and an unknown group is empty.
        return f"${{{numbers[name]}}}" if name in numbers else ""

    return pattern, _REFERENCE.sub(convert, unescape_dollars(replacement))


def _validate_rewrite_or_redirect[Rule: (PathRewrite, PatternRedirect)](rule: Rule) -> Rule:
    for _, problem in rule.problems():
        raise ValueError(problem)
    if len(rule.to) > _MAX_PATTERN_LENGTH:
        raise ValueError(f"expected a replacement of at most {_MAX_PATTERN_LENGTH} characters")
    return rule

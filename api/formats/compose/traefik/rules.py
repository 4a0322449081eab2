"""Parses the rules of Traefik routers into domains and paths. Pure.

Source: Traefik 3, "Rules & Priority".
"""

import re
from collections.abc import Iterator

from consensus.encoding.expansion_limits import check_nesting_depth, spend

_TOKEN = re.compile(r"""\s*(?:(&&|\|\||[()!])|(\w+)\(((?:\s*(?:`[^`]*`|"[^"]*")\s*,?)+)\))\s*""")
_TEXT = re.compile(r"""`([^`]*)`|"([^"]*)\"""")


class NotCarried(Exception):
    """A Traefik router cannot be translated into a route. The message gives the reason."""


Match = tuple[str | None, str, bool]
"""A set of requests, as (domain, path, is_exact).

The domain None matches any domain, and the path "" any path. Unless `is_exact`, paths with that prefix match too.
"""
_VALUES_PER_MATCH = 10
_MATCH_ALL: Match = (None, "", False)


def parse_router_rule(rule: str) -> list[tuple[str, str, bool]]:
    """Return the (domain, path, is_exact) triples that `rule` matches. Raises NotCarried if it is unsupported."""
    tokens = list(_tokenise(rule))
    matches = _parse_or(tokens)
    if tokens or not matches:
        raise NotCarried(f"expected a rule such as Host(`shop.example.com`), got {rule!r}")
    found = []
    for domain, path, is_exact in dict.fromkeys(matches):
        if domain is None:
            raise NotCarried(f"expected Host(…) in each part of the rule, got {rule!r}")
        found.append((domain, path or "/", is_exact))
    return found


def overestimate_rule_matches(rule: str) -> list[Match]:
    """Return the requests that `rule` matches, or a superset of them if the rule is not fully supported."""
    try:
        matches = _parse_or(list(_tokenise(rule, is_strict=False)))
    except NotCarried:
        return [_MATCH_ALL]
    return matches or [_MATCH_ALL]


def _tokenise(rule: str, *, is_strict: bool = True) -> Iterator[str | list[Match]]:
    """Yield a rule's operators and parentheses, and a list of matches for each matcher such as `Host`.

    Unless `is_strict`, unknown functions match everything.
    """
    position = 0
    while position < len(rule):
        token = _TOKEN.match(rule, position)
        if token is None:
            raise NotCarried(f"{rule[position:]!r} in the rule is not understood")
        position = token.end()
        operator, function, arguments = token.groups()
        if operator == "!" and is_strict:
            raise NotCarried("`!` in a rule is not supported")
        if operator:
            yield operator
            continue
        texts = [first or second for first, second in _TEXT.findall(arguments)]
        match function.lower():
            case "host":
                yield [(text.lower(), "", False) for text in texts]
            case "path" | "pathprefix" if not is_strict and any("{" in text for text in texts):
                # Traefik 2 has patterns in braces.
                yield [(None, text.partition("{")[0], False) for text in texts]
            case "path" | "pathprefix":
                yield [(None, text, function.lower() == "path") for text in texts]
            case _ if not is_strict:
                yield [_MATCH_ALL]
            case _:
                raise NotCarried(f"{function}(…) in a rule is not supported")


def _parse_or(tokens: list[str | list[Match]], depth: int = 0) -> list[Match]:
    matches = _parse_and(tokens, depth)
    while tokens and tokens[0] == "||":
        tokens.pop(0)
        matches = matches + _parse_and(tokens, depth)
    return matches


def _parse_and(tokens: list[str | list[Match]], depth: int) -> list[Match]:
    matches = _parse_operand(tokens, depth)
    while tokens and tokens[0] == "&&":
        tokens.pop(0)
        others = _parse_operand(tokens, depth)
        size = len(others) * _count_match_characters(matches) + len(matches) * _count_match_characters(others)
        spend(size=size, values=_VALUES_PER_MATCH * len(matches) * len(others))
        matches = [both for one in matches for other in others if (both := _intersect_matches(one, other)) is not None]
    return matches


def _parse_operand(tokens: list[str | list[Match]], depth: int) -> list[Match]:
    check_nesting_depth(depth)
    token = tokens.pop(0) if tokens else ""
    if isinstance(token, list):
        return token
    if token == "!":
        _parse_operand(tokens, depth + 1)
        return [_MATCH_ALL]
    matches = _parse_or(tokens, depth + 1) if token == "(" else []
    if token != "(" or not tokens or tokens.pop(0) != ")":
        raise NotCarried("the rule is not complete")
    return matches


def _count_match_characters(matches: list[Match]) -> int:
    return sum(len(domain or "") + len(path) for domain, path, _ in matches)


def _intersect_matches(one: Match, other: Match) -> Match | None:
    """Return the intersection of two matches, or None if it is empty."""
    domain = one[0] or other[0]
    outer, inner = sorted((one[1:], other[1:]))
    if other[0] not in (None, domain) or (outer[1] and outer != inner) or not inner[0].startswith(outer[0]):
        return None
    return domain, *inner

"""Finds the routes for which HAProxy refuses a configuration, and words the problems of routes for users. Pure."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence

from runtime.proxy.plan import RouteTarget

_LONGEST_REASON = 300
_WITH_REASONS = 4000
_LONGEST_REPORT = 16_000
"""In characters. Beyond `_WITH_REASONS`, domains are only named."""


async def find_refused(
    targets: Sequence[RouteTarget], check: Callable[[Sequence[RouteTarget]], Awaitable[str]]
) -> dict[str, str]:
    """Return why targets are refused, by their names. `check` returns HAProxy's complaint about some, or ""."""
    complaint = await check(targets)
    if not complaint:
        return {}
    if len(targets) == 1:
        return {targets[0].name: complaint}
    half = len(targets) // 2
    return await find_refused(targets[:half], check) | await find_refused(targets[half:], check)


def report(problems: Iterable[tuple[str, str]]) -> list[str]:
    """Word the first problem of each domain as `consensus.queries.domains.find_domain_problem` reads it.

    `problems`: domain, reason.
    """
    first: dict[str, str] = {}
    for domain, reason in problems:
        first.setdefault(domain, reason.replace("; ", ", ")[:_LONGEST_REASON])
    lines, length = list[str](), 0
    for domain, reason in first.items():
        line = f"{domain}: {reason if length < _WITH_REASONS else 'a route is closed'}"
        length += len(line)
        if length > _LONGEST_REPORT:
            break
        lines.append(line)
    return lines

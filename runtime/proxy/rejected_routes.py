"""Finds the routes that make HAProxy reject a configuration, and formats route problems for users."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from runtime.proxy.route_targets import RouteTarget

_MAX_REASON_CHARS = 300
_MAX_DETAILED_CHARS = 4000
_MAX_REPORT_CHARS = 16_000
"""Size limits of the problem report, in characters. Once the report exceeds `_MAX_DETAILED_CHARS`, further domains get
only a generic reason.
"""


async def bisect_rejected_targets(
    targets: Sequence[RouteTarget], check: Callable[[Sequence[RouteTarget]], Awaitable[str]]
) -> dict[str, str]:
    """Bisect `targets` to find those that HAProxy rejects, and return its errors by target name.

    `check` returns HAProxy's error for a subset of the targets, or "" if they are valid.
    """
    complaint = await check(targets)
    if not complaint:
        return {}
    if len(targets) == 1:
        return {targets[0].name: complaint}
    half = len(targets) // 2
    return await bisect_rejected_targets(targets[:half], check) | await bisect_rejected_targets(targets[half:], check)


def summarize_domain_problems(problems: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return the first problem of each domain, truncated to fit in a node condition.

    `problems` holds pairs of domain and reason.
    """
    reasons, length = dict[str, str](), 0
    for domain, whole in problems:
        if domain not in reasons:
            # Older nodes split the message at semicolons.
            reason = (
                whole.replace("; ", ", ")[:_MAX_REASON_CHARS] if length < _MAX_DETAILED_CHARS else "a route is closed"
            )
            length += len(f"{domain}: {reason}")
            if length > _MAX_REPORT_CHARS:
                break
            reasons[domain] = reason
    return reasons


def format_domain_problems(reasons: Mapping[str, str]) -> str:
    """Format `reasons` as the node condition's message. The reason with key "" applies to all domains."""
    return "; ".join(f"{domain}: {reason}" if domain else reason for domain, reason in reasons.items())

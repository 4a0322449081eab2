"""Classifies the side effects of API routes, which decides how a retry with an Idempotency-Key is handled."""

from enum import Enum, auto
from typing import Any

from api.resources.route import Route
from consensus.authorization.access import Access

ROUTES_IGNORING_IDEMPOTENCY_KEY = frozenset(
    {
        "POST /graphql",
        "POST /helm/charts/fetch",
        "POST /helm/templates",
        "POST /images/build",
        "POST /images/check-login",
        "POST /stacks/{stack_name}/compose",
        "POST /stacks/{stack_name}/mounts",
        "POST /stacks/{stack_name}/inspect",
        "POST /variables/parse",
    }
)
"""Routes that ignore the Idempotency-Key: read-only queries sent by POST, and the build, which streams."""
_RAFT_ONLY_PREFIXES = ("/batch", "/catalog/", "/helm/repositories", "/manifests", "/stacks/")
"""Path prefixes of routes whose only effect is one Raft command. They are not marked `replicated`, because they build
their own batch.
"""
_ENDING_WITH_COMMIT = frozenset({"POST /cluster/reboot/cancel", "PUT /backups/policy"})
"""Routes that have external effects, but commit only one Raft command and then just describe the resulting state."""


class RouteSideEffects(Enum):
    UNTRACKED = auto()
    """The Idempotency-Key is ignored, because the route changes nothing, has no authenticated user, or the response
    cannot be stored.
    """
    LOG = auto()
    """The handler proposes at most one Raft command and does nothing else, so it can safely run twice."""
    EXTERNAL = auto()
    """The handler acts on nodes or other systems, or in several steps."""


def classify_effects(route: Route[Any]) -> RouteSideEffects:
    if route.reads or route.access is Access.PUBLIC or route.name in ROUTES_IGNORING_IDEMPOTENCY_KEY:
        return RouteSideEffects.UNTRACKED
    return (
        RouteSideEffects.LOG
        if route.replicated or route.path.startswith(_RAFT_ONLY_PREFIXES)
        else RouteSideEffects.EXTERNAL
    )


def commits_once(route: Route[Any]) -> bool:
    """Return whether the handler commits one Raft command, and reads no state newer than that commit."""
    return classify_effects(route) is RouteSideEffects.LOG or route.name in _ENDING_WITH_COMMIT

"""Finds requests that a router of Traefik guards, and that a more open route would answer instead. Pure.

Traefik chooses by priority, and its `PathPrefix(/admin)` also has `/admin.php`. Routes go by the longest path, in whole
segments. And the requests of a router without a route go to any route that covers them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec import Struct

from api.stacks.notes import Note


class Claim(Struct, frozen=True, kw_only=True):
    """Requests that a router may get.

    Attributes:
        domain: None for any.
        guards: the names of the middlewares and TLS options that may refuse clients.
        is_routed: whether a route has these requests.
    """

    where: str
    domain: str | None
    path: str
    is_exact: bool
    priority: int
    guards: frozenset[str]
    is_routed: bool

    def has(self, path: str) -> bool:
        return path == self.path if self.is_exact else path.startswith(self.path)


def refuse_overlaps(claims: Sequence[Claim]) -> Iterator[Note]:
    """A refusal for each guarded router that a more open route would undercut."""
    for guarded in (claim for claim in claims if claim.guards):
        other = next((other for other in claims if _undercuts(other, guarded)), None)
        if other is not None:
            message = (
                f"router {other.where.rpartition('.')[2]!r} would answer some requests to"
                f" {other.domain}{guarded.path} without {', '.join(sorted(guarded.guards - other.guards))};"
                " end a guarded PathPrefix with a slash, or set the routes by `x-hivemind: {routes: …}`"
            )
            yield Note(guarded.where, message, refused=True)


def _undercuts(other: Claim, guarded: Claim) -> bool:
    if not other.is_routed or guarded.guards <= other.guards or guarded.domain not in (None, other.domain):
        return False
    if other.path.rstrip("/") == guarded.path.rstrip("/") and other.is_exact == guarded.is_exact:
        return True
    if other.priority > guarded.priority or not (other.has(guarded.path) or guarded.has(other.path)):
        return False
    is_whole = guarded.is_exact or guarded.path.endswith("/")
    wins = guarded.is_exact or (not other.is_exact and len(guarded.path) > len(other.path))
    return not (guarded.is_routed and is_whole and wins)

"""The login in front of a route."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

_GROUP = re.compile(r"[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?")


class RouteLogin(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The login that clients of a route must pass.

    Attributes:
        groups: the groups of the cluster whose members have access. They log in at the domain in `domains.api`.
    """

    groups: Annotated[tuple[str, ...], Meta(max_length=100)] = ()

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the errors that the types cannot catch, as pairs of field and message."""
        if not self.groups:
            yield "groups", "expected at least one group, whose members have access"
        for i, group in enumerate(self.groups):
            if not _GROUP.fullmatch(group):
                yield f"groups[{i}]", f"expected the name of a group, such as staff, got {group[:100]!r}"
            elif group in self.groups[:i]:
                yield f"groups[{i}]", f"expected each group once, got {group!r} again"

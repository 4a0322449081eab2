"""Authentication settings for HTTP routes: the cluster's built-in login, or an external auth server."""

import re
from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.forward_auth import ForwardAuth

_GROUP = re.compile(r"[a-z0-9]([a-z0-9._-]{0,61}[a-z0-9])?")


class RouteLogin(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The authentication that a route requires.

    Attributes:
        groups: the groups whose members have access. They log in at the domain in the cluster setting ``domains.api``.
        forward: an auth server to use instead of the cluster's login.
    """

    groups: Annotated[tuple[str, ...], Meta(max_length=100)] = ()
    forward: ForwardAuth | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        if self.forward is not None:
            yield from ((f"forward.{name}", text) for name, text in self.forward.problems())
            if self.groups:
                yield "groups", "expected none with `forward`: that server decides who has access"
        elif not self.groups:
            yield "groups", "expected at least one group, whose members have access"
        for i, group in enumerate(self.groups):
            if not _GROUP.fullmatch(group):
                yield f"groups[{i}]", f"expected the name of a group, such as staff, got {group[:100]!r}"
            elif group in self.groups[:i]:
                yield f"groups[{i}]", f"expected each group once, got {group!r} again"

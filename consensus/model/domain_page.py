"""What visitors of a domain see in place of its app."""

from __future__ import annotations

from msgspec import Struct

MAX_PAGE_BYTES = 48 << 10
"""The proxy sends a page from one buffer of 64 KiB, together with its headers."""


class DomainPage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The page for the times when no replica answers.

    Attributes:
        html: the owner's page; "" for the built-in one.
        maintenance: whether all requests get the page, although replicas may run.
    """

    html: str = ""
    maintenance: bool = False

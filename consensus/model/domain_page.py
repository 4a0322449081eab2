"""The error or maintenance page that visitors of a domain see instead of its app."""

from msgspec import Struct

MAX_PAGE_BYTES = 48 << 10
"""The proxy sends a page from one buffer of 64 KiB, together with its headers."""


class DomainPage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The page shown when no replica responds, or during maintenance.

    Attributes:
        html: the owner's custom page; "" for the built-in one.
        maintenance: whether all requests get the page, even if replicas are running.
    """

    html: str = ""
    maintenance: bool = False

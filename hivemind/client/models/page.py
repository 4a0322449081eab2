"""Response types that several API operations share."""

from msgspec import Struct

Scalar = str | int | float | bool | None
"""The value of a query parameter. None leaves the parameter out."""


class Page[T](Struct, frozen=True):
    """One page of a list.

    `total` is the length of the whole filtered list. `next_offset` is None on the last page, and `prev_offset` on the
    first.
    """

    items: list[T]
    total: int
    next_offset: int | None = None
    prev_offset: int | None = None


class Done(Struct, frozen=True, kw_only=True):
    """The result of a change, with the `id` or `name` of the changed resource."""

    message: str
    id: str | None = None
    namespace: str | None = None
    name: str | None = None
    warnings: tuple[str, ...] = ()

"""What a deploy needs of its connection to the cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Protocol, Self, TypeVar

if TYPE_CHECKING:
    from hivemind.client import Client
    from hivemind.client._async.requests import AsyncRequests


_PAGE = 1000
T = TypeVar("T")


class Connection(Protocol):
    """A cluster with credentials, and the namespace of names without one. Requests raise ClientError."""

    @property
    def namespace(self) -> str | None: ...

    def in_namespace(self, namespace: str) -> Self:
        """Return the same connection for another namespace."""

    def ask(self, work: Callable[[AsyncRequests], Coroutine[Any, Any, T]]) -> T:
        """Call `work` with a client for requests, and return its result. `work` must wait for nothing else."""

    def run(self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Call `work` with a client under trio, and return its result."""


def fetch_all_rows(
    connection: Connection, path: str, key: str, *, look: Callable[[Any], None] = lambda page: None, **query: Any
) -> list[dict[str, Any]]:
    """Return all items of the list at `path`, which the answers have under `key`. Filters in `query` may be None.

    `look` gets each page.
    """
    return connection.ask(lambda client: collect_rows(client, path, key, look=look, **query))


async def collect_rows(
    client: AsyncRequests, path: str, key: str, *, look: Callable[[Any], None] = lambda page: None, **query: Any
) -> list[dict[str, Any]]:
    """As `fetch_all_rows`, with a client that is open already."""
    rows: list[dict[str, Any]] = []
    offset: int | None = 0
    while offset is not None:
        data = await client.get(path, limit=_PAGE, offset=offset, **query)
        rows += data[key]
        look(data)
        offset = data["pagination"]["next_offset"]
    return rows

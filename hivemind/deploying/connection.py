"""The cluster connection interface that the deploy library uses, with helpers for paginated lists."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol, Self

lazy from hivemind.client import Client
lazy from hivemind.client._async.requests import AsyncRequests

_PAGE_SIZE = 1000


class Connection(Protocol):
    """An authenticated connection to a cluster, with a default namespace. Requests raise ClientError."""

    @property
    def namespace(self) -> str | None: ...

    def with_namespace(self, namespace: str | None) -> Self:
        """Return the same connection for another namespace. With None, lists cover all that the user may see."""

    def ask[T](self, work: Callable[[AsyncRequests], Coroutine[Any, Any, T]]) -> T:
        """Call `work` with a lightweight API client, and return its result. `work` must await only that client."""

    def run[T](self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Run `work` under trio with a full API client, and return its result."""


def fetch_all_rows(
    connection: Connection, path: str, key: str, *, look: Callable[[Any], None] = lambda page: None, **query: Any
) -> list[dict[str, Any]]:
    """Fetch all pages of the list at `path`, and return the items, which each response has under `key`.

    Filters in `query` that are None are omitted. `look` is called with each page.
    """
    return connection.ask(lambda client: fetch_all_rows_async(client, path, key, look=look, **query))


async def fetch_all_rows_async(
    client: AsyncRequests, path: str, key: str, *, look: Callable[[Any], None] = lambda page: None, **query: Any
) -> list[dict[str, Any]]:
    """Fetch all pages of the list at `path` with an open client, and return the items under `key`."""
    rows: list[dict[str, Any]] = []
    offset: int | None = 0
    while offset is not None:
        data = await client.get(path, limit=_PAGE_SIZE, offset=offset, **query)
        rows += data[key]
        look(data)
        offset = data["pagination"]["next_offset"]
    return rows

"""The asynchronous client for Hivemind's API."""

from typing import TYPE_CHECKING, Any

from hivemind.client._async.methods import AsyncMethods

if TYPE_CHECKING:
    from hivemind.client.sync_client import SyncClient as SyncClient


class Client(AsyncMethods):
    """The API client for trio and asyncio. Use it in an ``async with`` statement."""


def __getattr__(name: str) -> Any:
    """Import `SyncClient` lazily, for programs written for version 0.2.0, which import it from this module."""
    if name != "SyncClient":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from hivemind.client.sync_client import SyncClient

    return SyncClient

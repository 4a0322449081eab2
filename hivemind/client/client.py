"""The asynchronous client for Hivemind's API.

Programs written for version 0.2.0 also import `SyncClient` from this module.
"""

from hivemind.client._async.methods import AsyncMethods
lazy from hivemind.client.sync_client import SyncClient as SyncClient


class Client(AsyncMethods):
    """The API client for trio and asyncio. Use it in an ``async with`` statement."""

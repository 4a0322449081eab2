"""The blocking API client, which has the same methods as the asynchronous client."""

from hivemind.client._sync.methods import SyncMethods


class SyncClient(SyncMethods):
    """The blocking API client. Use it in a ``with`` statement, and from one thread at a time."""

# Made from _async by scripts/sync_client.py; change it there.
"""The base class of the client's typed methods for each resource type."""

from collections.abc import Mapping
from typing import Any

from hivemind.client._sync.transport import SyncTransport
from hivemind.client.answers import page_of
from hivemind.client.models import Page, Scalar


class SyncOperations(SyncTransport):
    """Extends the transport with `list_of`, which fetches one page of a list as typed objects."""

    def list_of[T](self, path: str, key: str, kind: type[T], query: Mapping[str, Scalar]) -> Page[T]:
        # `get` cannot be used, because a filter may be named `path`.
        return page_of((self.request("GET", path, params=query)).data, key, kind)


def given(body: Mapping[str, Any]) -> dict[str, Any]:
    """Return `body` without the entries whose value is None."""
    return {key: value for key, value in body.items() if value is not None}

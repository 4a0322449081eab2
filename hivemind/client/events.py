"""Events as one function, for callers that need no other method of the client."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping

from hivemind.client.client import Client
from hivemind.client.credentials import Credentials
from hivemind.client.sse import ClientEvent

__all__ = ["ClientEvent", "follow"]


async def follow(
    server: str, credentials: Credentials | None, params: Mapping[str, str], since: str | None, *, ca: str | None = None
) -> AsyncGenerator[ClientEvent, None]:
    """Stream the events after `since`, by default only new ones. `params` may have `types` and `resources`, separated
    by commas. See `Client.events`, and `Client` for `ca`."""
    types, resources = (tuple(filter(None, params.get(name, "").split(","))) for name in ("types", "resources"))
    async with Client(server, credentials=credentials, ca=ca) as client:
        async for event in client.events(types=types, resources=resources, since=since):
            yield event

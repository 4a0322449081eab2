"""A standalone function that streams cluster events, for callers that need nothing else from the client."""

from collections.abc import AsyncGenerator, Mapping

from hivemind.client.client import Client
from hivemind.client.credentials import Credentials
from hivemind.client.sse import ClientEvent

__all__ = ["ClientEvent", "follow"]


async def follow(
    server: str, credentials: Credentials | None, params: Mapping[str, str], since: str | None, *, ca: str | None = None
) -> AsyncGenerator[ClientEvent]:
    """Stream the events after the event ID `since`, or only new events if it is None.

    `params` may contain `types` and `resources`, as comma-separated lists. See `Client.events`, and see `Client` for
    `ca`.
    """
    types, resources = (tuple(filter(None, params.get(name, "").split(","))) for name in ("types", "resources"))
    async with Client(server, credentials=credentials, ca=ca) as client:
        async for event in client.events(types=types, resources=resources, since=since):
            yield event

"""The event stream of Docker's API, available as `docker.events`."""

from collections.abc import Mapping, Sequence
from typing import Any

from runtime.engine.docker_api.connection import EngineConnection
from runtime.engine.docker_api.streams import ResponseStream, json_stream


class DockerEvents:
    """The engine's events."""

    def __init__(self, connection: EngineConnection) -> None:
        self._connection = connection

    def subscribe(
        self,
        *,
        since: float | str | None = None,
        until: float | str | None = None,
        filters: Mapping[str, Sequence[str]] | None = None,
    ) -> ResponseStream[dict[str, Any]]:
        """Subscribe to live events: `async with docker.events.subscribe() as events: await events.get()`.

        The engine responds before it has subscribed the client. To miss no event, pass `since`, a time on the engine's
        own clock. Times are Unix seconds. GET /events
        """
        params = {"since": since, "until": until, "filters": filters}
        return json_stream(lambda: self._connection.open("GET", "/events", params=params))

"""Subscribers of the event stream, and the check that all get each event once and in the same order."""

import itertools
import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import httpx2
import trio

from tests.support.linearizability.clients import RETRY_PAUSE_S

_CONNECTION_S = 7.0
"""A subscriber changes its node this often, so it also resumes at nodes that are behind its position."""


class Event(NamedTuple):
    id: str
    type: str
    data: dict[str, Any]


class Subscriber:
    """Follows all events after the ID `since` by SSE, at each of `nodes` in turn."""

    def __init__(self, nodes: Sequence[httpx2.AsyncClient], since: str) -> None:
        self.events: list[Event] = []
        self._nodes = nodes
        self._position = since

    async def follow(self, last_name: str) -> None:
        """Collect the events up to the first one about the object `last_name`."""
        for node in itertools.cycle(self._nodes):
            with suppress(httpx2.TransportError):
                await self._read_stream(node)
            names = [event.data.get("name") for event in self.events]
            if last_name in names:
                del self.events[names.index(last_name) + 1 :]
                return
            await trio.sleep(RETRY_PAUSE_S)

    def list_versions(self, name: str) -> list[int]:
        return [event.data["version"] for event in self.events if event.data.get("name") == name]

    async def _read_stream(self, node: httpx2.AsyncClient) -> None:
        with trio.move_on_after(_CONNECTION_S):
            async with node.stream("GET", "/api/stream/events", headers={"Last-Event-ID": self._position}) as response:
                if response.status_code == 503:
                    return
                assert response.status_code == 200, await response.aread()
                fields: dict[str, str] = {}
                async for line in response.aiter_lines():
                    if line:
                        name, _, value = line.partition(": ")
                        fields[name] = value
                        continue
                    if "data" in fields:
                        self.events.append(Event(fields["id"], fields["event"], json.loads(fields["data"])))
                    self._position, fields = fields.get("id", self._position), {}


def check_events(subscribers: Sequence[Subscriber], names: Sequence[str]) -> Iterator[str]:
    """Yield a violation for each subscriber that differs from the first, and each register with irregular versions."""
    first, *others = subscribers
    for other in others:
        for ours, theirs in itertools.zip_longest(first.events, other.events):
            if ours != theirs:
                yield f"events: one subscriber got {ours} where another got {theirs}"
                break
    for name in names:
        versions = first.list_versions(name)
        if versions != list(range(1, len(versions) + 1)):
            yield f"events: expected each version of {name} once and in order, got {versions}"

"""An incremental parser for Server-Sent Events (WHATWG HTML, 9.2.6)."""

from typing import Any

import msgspec
from msgspec import Struct


class ClientEvent(Struct, frozen=True):
    """A cluster event, such as ``container_created``.

    To resume after this event on any node, pass its `id` as the `since` argument of `events`. The type ``gap`` means
    that events were lost.
    """

    id: str | None
    type: str
    data: dict[str, Any]


class Lines:
    """Parses the lines of a stream into events. `last_id` is the id from which the stream can be resumed."""

    def __init__(self, last_id: str | None) -> None:
        self.last_id = self._id = last_id
        self._rest = b""
        self._name = ""
        self._data: list[str] = []

    def split(self, data: bytes) -> list[str]:
        """Add received bytes, and return the lines that are now complete.

        Only a newline ends a line. Other Unicode line separators do not, since JSON may contain them.
        """
        *lines, self._rest = (self._rest + data).split(b"\n")
        return [line.decode().removesuffix("\r") for line in lines]

    def take(self, line: str) -> ClientEvent | None:
        """Process one line, and return the event that it completes, or None."""
        if not line:
            return self._complete()
        name, _, value = line.partition(":")
        value = value.removeprefix(" ")
        if name == "event":
            self._name = value
        elif name == "data":
            self._data.append(value)
        elif name == "id":
            self._id = value
        return None

    def _complete(self) -> ClientEvent | None:
        # Advance the ID only now: if the stream breaks in the middle of an event, that event must be sent again.
        self.last_id = self._id
        name, data = self._name, "\n".join(self._data)
        self._name, self._data = "", []
        if not data:
            return None
        return ClientEvent(self.last_id, name.replace(".", "_", 1), msgspec.json.decode(data))

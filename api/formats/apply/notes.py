"""What a file asks for and Hivemind does otherwise."""

from __future__ import annotations

from msgspec import Struct


class Note(Struct, frozen=True):
    """A key of a compose file or a manifest that is not honoured.

    Attributes:
        place: the key with its service, such as ``services.web.gpus``.
        refused: whether the stack would not work as its author expects, so that it is not deployed.
    """

    place: str
    message: str
    refused: bool = False

    def __str__(self) -> str:
        return f"{self.place}: {self.message}"
